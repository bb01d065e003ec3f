import { Text } from '@mantine/core';
import { Plus, Server, TriangleAlert } from 'lucide-react';
import { useMemo } from 'react';
import { useList } from '@/api/live';
import { CLUSTERS, objectKey, TENANTS, type Cluster } from '@/api/resources';
import { ActionButton } from '@/components/actions';
import { Age } from '@/components/Age';
import { LinkButton } from '@/components/AppLink';
import { Badge } from '@/components/Badge';
import { FormDrawer } from '@/components/editor/ObjectForm';
import { useEditor } from '@/components/editor/useEditor';
import { Page } from '@/components/Page';
import { EmptyState } from '@/components/states';
import { DataTable, type Column } from '@/components/table/DataTable';
import { useGo, useSearchParams } from '@/lib/navigation';
import { paths } from '@/lib/paths';
import { ClusterMenuItems, enrolPath } from './actions';
import { clusterState, connectedSince, countTenants, regionOf, runtimesOf } from './cluster';
import { ClusterFields } from './ClusterFields';
import { ClusterStatus } from './ClusterStatus';

const NEW_CLUSTER: Cluster = { metadata: { name: '' }, spec: { networkPeer: true } };

function Versions({ cluster: { status } }: { cluster: Cluster }) {
  const others = status?.kubernetesVersions?.filter((version) => version !== status.defaultKubernetesVersion) ?? [];
  return (
    <>
      {status?.defaultKubernetesVersion}
      {others.length > 0 && (
        <Text span c="dimmed" title={`Also ${others.join(', ')}`}>
          {` +${others.length}`}
        </Text>
      )}
    </>
  );
}

/** The agent's version, as a warning if it is not that of the servers. */
function AgentVersion({ cluster: { status } }: { cluster: Cluster }) {
  const condition = status?.conditions?.find(({ type }) => type === 'AgentUpToDate');
  if (condition?.status !== 'False') return status?.agentVersion;
  return (
    <Badge tone="warning" icon={TriangleAlert} hint={condition.message}>
      {status?.agentVersion}
    </Badge>
  );
}

/** Returns the columns. `counts` is unset while the tenant clusters are unknown. */
function columnsWith(counts: Map<string, number> | undefined): Column<Cluster>[] {
  return [
    { id: 'name', header: 'Name', value: ({ metadata }) => metadata.name },
    { id: 'displayName', header: 'Display name', wideOnly: true, value: ({ spec }) => spec?.displayName },
    {
      id: 'status',
      header: 'Status',
      width: 208,
      facet: true,
      value: clusterState,
      cell: (cluster) => <ClusterStatus cluster={cluster} />,
    },
    { id: 'region', header: 'Region', facet: true, value: regionOf },
    { id: 'runtime', header: 'Runtime', width: 96, facet: true, value: (cluster) => runtimesOf(cluster).join(', ') },
    {
      id: 'kubernetes',
      header: 'Kubernetes',
      width: 100,
      value: ({ status }) => status?.defaultKubernetesVersion,
      cell: (cluster) => cluster.status?.defaultKubernetesVersion && <Versions cluster={cluster} />,
    },
    {
      id: 'agent',
      header: 'Agent',
      width: 96,
      facet: true,
      value: ({ status }) => status?.agentVersion,
      cell: (cluster) => cluster.status?.agentVersion && <AgentVersion cluster={cluster} />,
    },
    {
      id: 'tenants',
      header: 'Tenants',
      width: 84,
      unsearchable: true,
      value: ({ metadata }) => counts && (counts.get(metadata.name) ?? 0),
    },
    {
      id: 'since',
      header: 'Connected',
      width: 104,
      wideOnly: true,
      unsearchable: true,
      value: connectedSince,
      cell: (cluster) => <Age time={connectedSince(cluster)} relative />,
    },
  ];
}

export default function ClustersPage() {
  const [params, update] = useSearchParams();
  const clusters = useList(CLUSTERS);
  const { items, loading, error } = useList(TENANTS);
  const counts = useMemo(() => (loading || error ? undefined : countTenants(items)), [items, loading, error]);
  const columns = useMemo(() => columnsWith(counts), [counts]);

  const connect = (variant?: string) => (
    <ActionButton
      icon={Plus}
      variant={variant}
      requires={{ verb: 'create', resource: CLUSTERS }}
      onClick={() => update({ create: 'true' }, { push: true })}
    >
      Connect cluster
    </ActionButton>
  );

  return (
    <Page
      title="Connected clusters"
      description="The Kubernetes clusters and machines that host tenant clusters and spaces."
      actions={
        <>
          <LinkButton to="/versions" variant="default">
            Kubernetes versions
          </LinkButton>
          {connect()}
        </>
      }
    >
      <DataTable
        label="Connected clusters"
        list={clusters}
        columns={columns}
        defaultSort="name"
        rowKey={objectKey}
        rowLink={({ metadata }) => paths.cluster(metadata.name)}
        rowMenu={(cluster) => <ClusterMenuItems cluster={cluster} tenants={counts?.get(cluster.metadata.name)} />}
        empty={
          <EmptyState icon={Server} title="No connected clusters" action={connect('default')}>
            Connect a host and start its agent, so that tenant clusters have somewhere to run.
          </EmptyState>
        }
      />
      {params.create && <ConnectDrawer onClose={() => update({ create: undefined })} />}
    </Page>
  );
}

function ConnectDrawer({ onClose }: { onClose: () => void }) {
  const editor = useEditor(CLUSTERS, NEW_CLUSTER);
  const go = useGo();
  return (
    <FormDrawer
      title="Connect a cluster"
      editor={editor}
      submitLabel="Create and continue"
      onSaved={({ metadata }) => go(enrolPath(metadata.name), { replace: true })}
      onClose={onClose}
    >
      <Text c="dimmed">Describe the cluster here. The next step shows how to install its agent.</Text>
      <ClusterFields editor={editor} />
    </FormDrawer>
  );
}
