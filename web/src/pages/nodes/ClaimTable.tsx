import { HardDrive } from 'lucide-react';
import { objectKey } from '@/api/resources';
import { ActionMenuItem } from '@/components/actions';
import { Age } from '@/components/Age';
import { EmptyState } from '@/components/states';
import { DataTable, type Column, type DataTableProps } from '@/components/table/DataTable';
import { useSearchParams } from '@/lib/navigation';
import { projectOf } from '@/lib/tenant';
import { ClaimDrawer } from './ClaimDrawer';
import type { NodeClaim } from './kinds';
import { claimPhase, claimType, countGpus, formatGpus } from './model';
import { Phase } from './Phase';
import { releaseControl } from './release';

const IN_USE: Column<NodeClaim> = {
  id: 'used',
  header: 'In use',
  width: 70,
  value: ({ status }) => (status?.allocation?.gpus ? countGpus(status.requested) : undefined),
};

const COLUMNS: Column<NodeClaim>[] = [
  { id: 'name', header: 'Name', width: 210, value: ({ metadata }) => metadata.name },
  {
    id: 'phase',
    header: 'Phase',
    width: 130,
    facet: true,
    value: claimPhase,
    cell: (claim) => <Phase phase={claimPhase(claim)} hint={claim.status?.message} />,
  },
  { id: 'project', header: 'Project', facet: true, value: projectOf },
  { id: 'tenant', header: 'Tenant cluster', facet: true, value: ({ spec }) => spec?.vClusterRef },
  { id: 'pool', header: 'Pool', wideOnly: true, value: ({ status }) => status?.pool },
  { id: 'type', header: 'Node type', width: 190, wideOnly: true, facet: true, value: claimType },
  {
    id: 'gpus',
    header: 'GPUs',
    width: 104,
    value: ({ status }) => formatGpus(status?.allocation?.gpus, status?.allocation?.gpuModel),
  },
  { id: 'region', header: 'Region', width: 80, wideOnly: true, value: ({ status }) => status?.allocation?.region },
  {
    id: 'age',
    header: 'Age',
    width: 64,
    unsearchable: true,
    value: ({ metadata }) => -Date.parse(metadata.creationTimestamp ?? ''),
    cell: ({ metadata }) => <Age time={metadata.creationTimestamp} />,
  },
];
/** The columns for one tenant cluster, which leave space for the node type and the use of GPUs. */
const TENANT_COLUMNS = COLUMNS.flatMap((column) => {
  if (column.id === 'project' || column.id === 'tenant') return [];
  if (column.id === 'name' || column.id === 'type') return [{ ...column, width: undefined, wideOnly: false }];
  return column.id === 'gpus' ? [column, IN_USE] : [column];
});

/** A table of claims, and the drawer of the one that `?claim=PROJECT/NAME` selects. */
export function ClaimTable({ list, ofTenant }: { list: DataTableProps<NodeClaim>['list']; ofTenant?: boolean }) {
  const [params, update] = useSearchParams();
  const [project, name] = params.claim?.split('/') ?? [];

  return (
    <>
      <DataTable
        label="Node claims"
        bare={ofTenant}
        maxHeight={ofTenant ? 480 : undefined}
        list={list}
        columns={ofTenant ? TENANT_COLUMNS : COLUMNS}
        defaultSort="name"
        rowKey={objectKey}
        onRowClick={(claim) => update({ claim: `${projectOf(claim)}/${claim.metadata.name}` }, { push: true })}
        rowMenu={(claim) => (
          <ActionMenuItem danger {...releaseControl(claim)}>
            Release
          </ActionMenuItem>
        )}
        empty={
          <EmptyState icon={HardDrive} title="No nodes">
            A dynamic pool claims a node when a pod cannot be scheduled, and releases it when it is empty.
          </EmptyState>
        }
      />
      {project && name && (
        <ClaimDrawer key={params.claim} project={project} name={name} onClose={() => update({ claim: undefined })} />
      )}
    </>
  );
}
