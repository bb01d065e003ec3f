import { Group } from '@mantine/core';
import { Ban } from 'lucide-react';
import type { Cluster } from '@/api/resources';
import { Badge } from '@/components/Badge';
import { StateBadge } from '../regions/ServerStatus';
import { CLUSTER_TONES, clusterState } from './cluster';

export function ClusterStatus({ cluster }: { cluster: Cluster }) {
  const state = clusterState(cluster);
  return (
    <Group gap={6} wrap="nowrap">
      <StateBadge state={state} tone={CLUSTER_TONES[state]} hint={cluster.status?.message} />
      {cluster.spec?.unusable && (
        <Badge tone="warning" icon={Ban} hint="No new tenant clusters are placed here.">
          Cordoned
        </Badge>
      )}
    </Group>
  );
}
