import { Stack, Text } from '@mantine/core';
import { request } from '@/api/client';
import { useList } from '@/api/live';
import { objectPath, STORE_GROUPS, type StoreGroup } from '@/api/resources';
import { runCommand } from '@/api/write';
import { ActionButton } from '@/components/actions';
import { confirm } from '@/components/ConfirmDialog';
import { LossNotice } from '@/components/loss';
import { Card } from '@/components/Page';
import { EmptyState } from '@/components/states';
import { DataTable, type Column } from '@/components/table/DataTable';
import { command, cutOffSince, formatBytes, sentence } from '@/lib/format';
import { StateBadge } from './ServerStatus';

/** The fields of the subresource `repairplan` that the dialog uses. */
interface RepairPlan {
  source: string;
  region: string;
  voters: string[];
  losses: string[];
  code: string;
}

/** Reads the plan of a repair, and asks for its confirmation. It fails if the server refuses to repair the group. */
async function confirmRepair(group: StoreGroup): Promise<void> {
  const { name } = group.metadata;
  const plan = await request<RepairPlan>(objectPath(STORE_GROUPS, group, 'repairplan'));
  confirm({
    title: `Repair ${name}?`,
    body: (
      <Stack>
        <Text inherit>
          It continues from {plan.source}, on {plan.voters.join(', ')} in region {plan.region}. Make sure that its lost
          servers have stopped, because they can still accept writes if they are only cut off.
        </Text>
        <LossNotice losses={plan.losses.map((loss) => sentence(loss))} title="This loses" />
      </Stack>
    ),
    action: 'Repair',
    danger: true,
    typeToConfirm: name,
    cli: command('hanse', 'store-group', 'repair', name),
    run: () => runCommand(STORE_GROUPS, group, 'repair', { code: plan.code }),
  });
}

function RepairButton({ group }: { group: StoreGroup }) {
  const { metadata, spec, status } = group;
  if (spec?.class === 'MultiRegion' || !status?.established || status.ready) return null;
  return (
    <ActionButton
      variant="default"
      size="compact-sm"
      requires={{ verb: 'create', resource: STORE_GROUPS, name: metadata.name, subresource: 'repair' }}
      onClick={() => confirmRepair(group)}
    >
      Repair
    </ActionButton>
  );
}

function GroupStatus({ group: { status } }: { group: StoreGroup }) {
  const offline = (status?.members ?? []).filter(({ online }) => !online).map(({ server }) => server);
  const repair = status?.repair;
  if (repair && repair.phase !== 'Completed' && repair.phase !== 'Failed') {
    const hint = sentence(repair.message ?? `it continues from ${repair.plan?.source ?? 'its newest data'}`);
    return <StateBadge state="Repairing" tone="warning" hint={hint} />;
  }
  if (repair?.phase === 'Failed' && !status?.ready) {
    return <StateBadge state="Not ready" tone="danger" hint={`The latest repair failed: ${repair.message ?? ''}.`} />;
  }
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

/** Returns true if a replica responds. Only replicas know how much a group holds. */
function isMeasured({ status }: StoreGroup): boolean {
  return (status?.members ?? []).some(({ online }) => online);
}

const COLUMNS: Column<StoreGroup>[] = [
  { id: 'name', header: 'Name', value: ({ metadata }) => metadata.name },
  { id: 'status', header: 'Status', essential: true, width: 140, cell: (group) => <GroupStatus group={group} /> },
  { id: 'servers', header: 'Replicas', value: serversOf },
  { id: 'leader', header: 'Leader', width: 110, value: ({ status }) => status?.leader },
  {
    id: 'tenants',
    header: 'Tenant clusters',
    width: 130,
    value: ({ status }) => status?.tenants,
    cell: (group) => (isMeasured(group) ? (group.status?.tenants ?? 0) : 'Unknown'),
  },
  {
    id: 'size',
    header: 'Size',
    width: 90,
    value: ({ status }) => status?.bytes,
    cell: (group) => (isMeasured(group) ? formatBytes(group.status?.bytes ?? 0) : 'Unknown'),
  },
  { id: 'lag', header: 'Lag (entries)', width: 110, wideOnly: true, value: lagOf },
  { id: 'actions', header: 'Actions', width: 100, align: 'right', cell: (group) => <RepairButton group={group} /> },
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
