import { Text } from '@mantine/core';
import { Gpu } from 'lucide-react';
import { useMemo } from 'react';
import { useCan } from '@/api/session';
import { Age } from '@/components/Age';
import { Page, PageTabs, type Tab } from '@/components/Page';
import { EmptyState, Loading } from '@/components/states';
import { DataTable, type Column } from '@/components/table/DataTable';
import { paths } from '@/lib/paths';
import { GPU_RESERVATIONS } from '../nodes/kinds';
import { formatRegions, regionLimit, rowsBy, type Grouping, type Row } from './report';
import { ReservationsTab } from './ReservationsTab';
import { Share } from './Share';
import { useReport } from './useReport';

const modelOf = ({ model }: Row) => model || 'Unknown';
const regionOf = ({ region }: Row) => region || 'Any region';

function count(id: 'used' | 'reserved', header: string): Column<Row> {
  return { id, header, width: 110, unsearchable: true, value: (row) => row[id] ?? 0 };
}

function limit(id: 'capacity' | 'quota' | 'available', header: string, whenAbsent?: string): Column<Row> {
  return { id, header, width: 110, unsearchable: true, value: (row) => row[id], cell: (row) => row[id] ?? whenAbsent };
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

const MODEL: Column<Row> = { id: 'model', header: 'Model', facet: true, value: modelOf };

const COLUMNS: Record<Grouping, Column<Row>[]> = {
  model: [
    MODEL,
    limit('capacity', 'Capacity', 'No limit'),
    allocated(
      (row) => row.capacity,
      (row) => `Allocated ${modelOf(row)} GPUs`,
    ),
    count('used', 'In use'),
    count('reserved', 'Reserved'),
    limit('available', 'Available', 'No limit'),
  ],
  project: [
    { id: 'project', header: 'Project', facet: true, value: (row) => row.project },
    MODEL,
    limit('quota', 'Quota', 'No limit'),
    allocated(
      (row) => row.quota,
      (row) => `${modelOf(row)} GPUs of ${row.project}`,
    ),
    count('used', 'In use'),
    count('reserved', 'Reserved'),
    { id: 'regions', header: 'Regions', wideOnly: true, value: (row) => formatRegions(row.regions) },
  ],
  region: [
    { id: 'region', header: 'Region', facet: true, value: regionOf },
    MODEL,
    limit('capacity', 'Capacity'),
    allocated(regionLimit, (row) => `${modelOf(row)} GPUs in ${regionOf(row)}`),
    count('used', 'In use'),
  ],
};

const NOTES: Record<Grouping, string> = {
  model: 'These numbers count the GPUs of all projects.',
  project: "A quota applies across all regions. Set it in the project's Quotas.",
  region: 'Types without a region are under “Any region”. Their machines count where their tenant cluster runs.',
};

export default function GpusPage() {
  const reservations = useCan({ verb: 'list', resource: GPU_RESERVATIONS });
  const tabs: Tab[] = [
    { id: 'models', label: 'By model', content: <Report grouping="model" /> },
    { id: 'projects', label: 'By project', content: <Report grouping="project" /> },
    { id: 'regions', label: 'By region', content: <Report grouping="region" /> },
  ];
  if (reservations.allowed) tabs.push({ id: 'reservations', label: 'Reservations', content: <ReservationsTab /> });
  return (
    <Page
      title="GPUs"
      description="A GPU is allocated while a node claim holds it, and in use while a pod requests it."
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
  const note = isPartial && !isByProject ? 'These numbers count only the GPUs of your projects.' : NOTES[grouping];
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
        rowKey={({ model, project, region }) => JSON.stringify([model, project, region])}
        rowLink={isByProject ? ({ project = '' }) => paths.project(project, 'quotas') : undefined}
        empty={
          <EmptyState icon={Gpu} title="No GPUs">
            {isByProject
              ? 'A project appears here once it holds GPUs, or has a quota or a reservation for a GPU model.'
              : 'An administrator can add a node provider with GPU types, or allow them in a project.'}
          </EmptyState>
        }
      />
    </>
  );
}
