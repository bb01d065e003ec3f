import { Stack, Text } from '@mantine/core';
import { useQuery } from '@tanstack/react-query';
import type { ReactNode } from 'react';
import { parseWarnings, send } from '@/api/client';
import { CLUSTERS, objectPath, type Cluster } from '@/api/resources';
import { write } from '@/api/write';
import { LossNotice } from '@/components/loss';

type Removal = 'revocation' | 'deletion';

async function dryRun(cluster: Cluster, removal: Removal): Promise<string[]> {
  if (removal === 'deletion') {
    const body = { apiVersion: 'v1', kind: 'DeleteOptions', dryRun: ['All'] };
    const response = await send(objectPath(CLUSTERS, cluster), { method: 'DELETE', body, query: { dryRun: 'All' } });
    return parseWarnings(response.headers.get('Warning'));
  }

  const path = objectPath(CLUSTERS, cluster, 'agentrevocation');
  const { status } = await write<{ status: { lowers?: string[] } }>(path, { body: {}, dryRun: true });
  return status.lowers ?? [];
}

interface LoweringProps {
  cluster: Cluster;
  removal: Removal;
  /** The other effects of the removal. */
  children: ReactNode;
}

/** The effects of taking a host away, with the tenant clusters that would survive less. */
export function Lowering({ cluster, removal, children }: LoweringProps) {
  const queryKey = ['lowering', cluster.metadata.uid, removal];
  const { data, error } = useQuery({ queryKey, queryFn: () => dryRun(cluster, removal), gcTime: 0 });

  const losses = error ? ['protection: it is not known what tenant clusters survive after this'] : data;
  return (
    <Stack gap="xs">
      <Text inherit>{children}</Text>
      {losses ? <LossNotice losses={losses} /> : <Text c="dimmed">Checking what tenant clusters would survive…</Text>}
    </Stack>
  );
}
