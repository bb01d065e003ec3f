import { Text } from '@mantine/core';
import { Gpu } from 'lucide-react';
import { useMemo } from 'react';
import { useCan } from '@/api/session';
import { Age } from '@/components/Age';
import { Page, PageTabs, type Tab } from '@/components/Page';
import { EmptyState, Loading } from '@/components/states';
import { DataTable, type Column } from '@/components/table/DataTable';
import { paths } from '@/lib/paths';
import { formatMoney } from '../cost/report';
import { GPU_RESERVATIONS } from '../nodes/kinds';
import { formatBusy, formatRegions, regionLimit, rowsBy, type Activity, type Grouping, type Row } from './report';
import { ReservationsTab } from './ReservationsTab';
import { Share } from './Share';
import { useReport } from './useReport';

const modelOf = ({ model }: Row) => model || 'Unknown';
const regionOf = ({ region }: Row) => region || 'Any region';

function count(id: 'allocated' | 'used' | 'reserved', header: string): Column<Row> {
  return { id, header, width: 98, unsearchable: true, value: (row) => row[id] ?? 0 };
}

function limit(id: 'capacity' | 'quota' | 'available', header: string, whenAbsent?: string): Column<Row> {
  return { id, header, width: 98, unsearchable: true, value: (row) => row[id], cell: (row) => row[id] ?? whenAbsent };
}

function allocated(limitOf: (row: Row) => number | undefined, label: (row: Row) => string): Column<Row> {
  return {
    id: 'allocated',
    header: 'Allocated',
    width: 190,
    unsearchable: true,
    value: (row) => row.allocated ?? 0,
    cell: (row) => <Share count={row.allocated} limit={limitOf(row)} label={label(row)} />,
  };
}

function measured(id: keyof Activity, header: string, format: (value: number, row: Row) => string): Column<Row> {
  const cell = (row: Row) => {
    const value = row.activity?.[id];
    return value === undefined ? undefined : format(value, row);
  };
  return { id, header, width: 98, unsearchable: true, value: (row) => row.activity?.[id], cell };
}

const BUSY: Column<Row> = { ...measured('busy', 'Busy', String), width: 120, cell: formatBusy };
const IDLE_COST = measured(
  'idleCostMicrosPerHour',
  'Idle cost',
  (micros, { currency = 'USD' }) => `${formatMoney(micros, currency)}/h`,
);
const PROJECT: Column<Row> = { id: 'project', header: 'Project', facet: true, value: (row) => row.project };
const MODEL: Column<Row> = { id: 'model', header: 'Model', facet: true, value: modelOf };

const COLUMNS: Record<Grouping, Column<Row>[]> = {
  model: [
    MODEL,
    limit('capacity', 'Capacity', 'No limit'),
    allocated(
      (row) => row.capacity,
      (row) => `Allocated ${modelOf(row)} GPUs`,
    ),
    count('used', 'Requested'),
    BUSY,
    IDLE_COST,
    count('reserved', 'Reserved'),
    limit('available', 'Available', 'No limit'),
  ],
  project: [
    PROJECT,
    { ...MODEL, width: 80 },
    { ...limit('quota', 'Quota', 'No limit'), width: 76 },
    allocated(
      (row) => row.quota,
      (row) => `${modelOf(row)} GPUs of ${row.project}`,
    ),
    count('used', 'Requested'),
    BUSY,
    IDLE_COST,
    count('reserved', 'Reserved'),
    { id: 'regions', header: 'Regions', wideOnly: true, value: (row) => formatRegions(row.regions) },
  ],
  tenant: [
    { id: 'tenant', header: 'Tenant cluster', value: (row) => row.tenant || 'Standalone' },
    PROJECT,
    { ...MODEL, width: 80 },
    count('allocated', 'Allocated'),
    count('used', 'Requested'),
    BUSY,
    { ...measured('idle', 'Idle', String), width: 70 },
    measured('utilizationPercent', 'Utilization', (percent) => `${percent}%`),
    { ...measured('memoryUsedMiB', 'Memory', (mib) => `${(mib / 1024).toFixed(1)} GiB`), wideOnly: true },
    IDLE_COST,
  ],
  region: [
    { id: 'region', header: 'Region', facet: true, value: regionOf },
    MODEL,
    limit('capacity', 'Capacity'),
    allocated(regionLimit, (row) => `${modelOf(row)} GPUs in ${regionOf(row)}`),
    count('used', 'Requested'),
  ],
};

const NOTES: Record<Grouping, string> = {
  model: 'These numbers count the GPUs of all projects.',
  project: "A quota applies across all regions. Set it in the project's Quotas.",
  tenant: "A GPU is unknown unless NVIDIA's DCGM exporter responds on its node. Simulated nodes have none.",
  region: 'Types without a region are under “Any region”. Their machines count where their tenant cluster runs.',
};

const NO_TYPES = 'An administrator can add a node provider with GPU types, or allow them in a project.';

const EMPTY: Record<Grouping, string> = {
  model: NO_TYPES,
  project: 'A project appears here once it holds GPUs, or has a quota or a reservation for a GPU model.',
  tenant: 'A tenant cluster appears here once it has a node with GPUs.',
  region: NO_TYPES,
};

export default function GpusPage() {
  const reservations = useCan({ verb: 'list', resource: GPU_RESERVATIONS });
  const tabs: Tab[] = [
    { id: 'models', label: 'By model', content: <Report grouping="model" /> },
    { id: 'projects', label: 'By project', content: <Report grouping="project" /> },
    { id: 'tenants', label: 'By tenant cluster', content: <Report grouping="tenant" /> },
    { id: 'regions', label: 'By region', content: <Report grouping="region" /> },
  ];
  if (reservations.allowed) tabs.push({ id: 'reservations', label: 'Reservations', content: <ReservationsTab /> });
  return (
    <Page
      title="GPUs"
      description="A GPU is allocated while a node claim holds it, requested while a pod has it, and busy while it computes."
    >
      {reservations.loading ? <Loading /> : <PageTabs base="/gpus" tabs={tabs} />}
    </Page>
  );
}

function Report({ grouping }: { grouping: Grouping }) {
  const { data, error, isPending, dataUpdatedAt } = useReport();
  const items = useMemo(() => rowsBy(grouping, data ?? []), [grouping, data]);
  const isPartial = data?.some(({ ownProjectsOnly }) => ownProjectsOnly);
  const columns = useMemo(
    () => COLUMNS[grouping].filter(({ id }) => !isPartial || !['capacity', 'available'].includes(id)),
    [grouping, isPartial],
  );

  const isByProject = grouping === 'project';
  const note =
    isPartial && ['model', 'region'].includes(grouping)
      ? 'These numbers count only the GPUs of your projects.'
      : NOTES[grouping];

  return (
    <>
      <Text c="dimmed">
        {(isByProject || items.length > 0) && note}{' '}
        {data && (
          <>
            Counted <Age time={new Date(dataUpdatedAt).toISOString()} relative />.
          </>
        )}
      </Text>
      <DataTable
        label={`GPUs by ${grouping}`}
        list={{ items, loading: isPending, error }}
        columns={columns}
        defaultSort={grouping}
        rowKey={({ model, project, tenant, region }) => JSON.stringify([model, project, tenant, region])}
        rowLink={isByProject ? ({ project = '' }) => paths.project(project, 'quotas') : undefined}
        empty={
          <EmptyState icon={Gpu} title="No GPUs">
            {EMPTY[grouping]}
          </EmptyState>
        }
      />
    </>
  );
}
