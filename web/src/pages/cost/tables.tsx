import { useMemo } from 'react';
import { Owner } from '@/components/Owner';
import { EmptyState } from '@/components/states';
import { DataTable, type Column } from '@/components/table/DataTable';
import { useSearchParams } from '@/lib/navigation';
import {
  formatHours,
  formatMoney,
  hoursOf,
  RESOURCES,
  type Grouping,
  type Item,
  type Metered,
  type Report,
  type Row,
} from './report';

function amount<T>(
  id: string,
  header: string,
  value: (row: T) => number,
  format: (value: number) => string,
): Column<T> {
  return { id, header, value, width: 124, align: 'right', unsearchable: true, cell: (row) => format(value(row)) };
}

function hours(metered: Metered, width: number): Column<Row> {
  return {
    ...amount<Row>(metered, RESOURCES[metered].unit, (row) => hoursOf(row, metered), formatHours),
    width,
    wideOnly: true,
  };
}

const TENANT: Column<Row> = {
  id: 'tenant',
  header: 'Tenant cluster',
  value: (row) => row.tenant || 'Standalone machines',
};
const PROJECT: Column<Row> = { id: 'project', header: 'Project', value: (row) => row.project };
const OWNER: Column<Row> = {
  id: 'owner',
  header: 'Owner',
  value: (row) => row.owner,
  cell: ({ owner }) => (owner ? <Owner owner={Object.fromEntries([owner.split(':')])} /> : 'No owner'),
};
const NAMES: Record<Grouping, Column<Row>[]> = { tenant: [TENANT, PROJECT, OWNER], project: [PROJECT], owner: [OWNER] };

/** The rows of a report. Selecting one restricts the report to it. */
export function Breakdown({ report: { rows, groupBy, currency, total } }: { report: Report }) {
  const [, update] = useSearchParams();
  const columns = useMemo((): Column<Row>[] => {
    const money = (micros: number) => formatMoney(micros, currency);
    const share = (micros: number) => `${((100 * micros) / (total.costMicros || 1)).toFixed(1)}%`;
    return [
      ...NAMES[groupBy],
      hours('controlPlane', 156),
      hours('node', 108),
      hours('gpu', 104),
      amount('saved', 'Saved by sleep', (row) => row.savingsMicros, money),
      { ...amount<Row>('cost', 'Cost', (row) => row.costMicros, money), essential: true },
      { ...amount<Row>('share', 'Share', (row) => row.costMicros, share), width: 84 },
    ];
  }, [groupBy, currency, total.costMicros]);

  const restrict = ({ project, tenant, owner }: Row) => {
    const filter = groupBy === 'owner' ? { owner } : { project, tenant };
    update({ ...filter, by: undefined, q: undefined }, { push: true });
  };

  return (
    <DataTable
      label="Costs"
      list={{ items: rows }}
      columns={columns}
      defaultSort="-cost"
      maxHeight={400}
      rowKey={(row) => [row.projectUID, row.tenantUID, row.tenant, row.owner].join('/')}
      onRowClick={restrict}
      empty={null}
    />
  );
}

/** The total of each resource, node type and GPU model. */
export function LineItems({ report: { total, currency } }: { report: Report }) {
  const columns = useMemo(
    (): Column<Item>[] => [
      { id: 'resource', header: 'Resource', width: 170, value: (item) => RESOURCES[item.resource].unit },
      { id: 'name', header: 'Type or model', value: (item) => item.name },
      amount('used', 'Used', (item) => hoursOf({ items: [item] }, item.resource), formatHours),
      {
        ...amount<Item>(
          'cost',
          'Cost',
          (item) => item.costMicros,
          (micros) => formatMoney(micros, currency),
        ),
        essential: true,
      },
    ],
    [currency],
  );

  return (
    <DataTable
      bare
      label="Resources"
      urlPrefix="resources-"
      list={{ items: total.items }}
      columns={columns}
      defaultSort="-cost"
      maxHeight={240}
      rowKey={({ resource, name }) => `${resource}/${name}`}
      empty={<EmptyState title="No resources were used" />}
    />
  );
}
