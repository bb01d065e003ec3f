import { useList } from '@/api/live';
import { resource, type ObjectOf } from '@/api/resources';
import { Card } from '@/components/Page';
import { EmptyState } from '@/components/states';
import { DataTable, type Column } from '@/components/table/DataTable';
import { cutOffSince, formatBytes, sentence } from '@/lib/format';
import { StateBadge } from './ServerStatus';

type StoreGroup = ObjectOf<'dev.hanse.v1.StoreGroup'>;
const STORE_GROUPS = resource<StoreGroup>('hanse.dev/v1', 'StoreGroup', 'storegroups');

function GroupStatus({ group: { status } }: { group: StoreGroup }) {
  const offline = (status?.members ?? []).filter(({ online }) => !online).map(({ server }) => server);
  if (status?.cutOffSince) return <StateBadge state="Cut off" tone="danger" hint={cutOffSince(status.cutOffSince)} />;
  if (!status?.ready) return <StateBadge state="Not ready" tone="danger" hint={sentence(status?.message ?? '')} />;
  if (status.restoreCommand) {
    return <StateBadge state="Needs a restore" tone="danger" hint={sentence(status.message ?? '')} />;
  }
  if (offline.length > 0) return <StateBadge state="Degraded" tone="warning" hint={`Offline: ${offline.join(', ')}`} />;
  if (!status.redundant) return <StateBadge state="Not redundant" tone="warning" hint="It stops if one voter fails." />;
  return <StateBadge state="Ready" tone="success" />;
}

function serversOf({ spec }: StoreGroup): string {
  if (spec?.class === 'MultiRegion') return 'All regions';
  return [...(spec?.voters ?? []), spec?.learner && `${spec.learner} (learner)`].filter(Boolean).join(', ');
}

function lagOf({ status }: StoreGroup): number | undefined {
  const lags = (status?.members ?? []).flatMap(({ lag }) => lag ?? []);
  return lags.length > 0 ? Math.max(...lags) : undefined;
}

const COLUMNS: Column<StoreGroup>[] = [
  { id: 'name', header: 'Name', value: ({ metadata }) => metadata.name },
  { id: 'status', header: 'Status', essential: true, width: 140, cell: (group) => <GroupStatus group={group} /> },
  { id: 'servers', header: 'Replicas', value: serversOf },
  { id: 'leader', header: 'Leader', width: 110, value: ({ status }) => status?.leader },
  { id: 'tenants', header: 'Tenant clusters', width: 130, value: ({ status }) => status?.tenants },
  {
    id: 'size',
    header: 'Size',
    width: 90,
    value: ({ status }) => status?.bytes,
    cell: ({ status }) => formatBytes(status?.bytes ?? 0),
  },
  { id: 'lag', header: 'Lag (entries)', width: 110, wideOnly: true, value: lagOf },
];

export function StoreGroupsCard() {
  const groups = useList(STORE_GROUPS);
  return (
    <Card title="Store groups" description="Each tenant cluster keeps its objects in one of these Raft groups." flush>
      <DataTable
        bare
        label="Store groups"
        urlPrefix="groups-"
        list={groups}
        columns={COLUMNS}
        rowKey={({ metadata }) => metadata.name}
        maxHeight={600}
        empty={<EmptyState title="Store groups appear once the servers have started" />}
      />
    </Card>
  );
}
