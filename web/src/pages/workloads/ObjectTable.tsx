import { Menu } from '@mantine/core';
import { Boxes, FileCode, ScrollText, SquareTerminal } from 'lucide-react';
import { useMemo, type ReactNode } from 'react';
import type { Query } from '@/api/client';
import { useTableRows } from '@/api/live';
import { Age } from '@/components/Age';
import { Badge } from '@/components/Badge';
import { EmptyState, Notice } from '@/components/states';
import { DataTable, type Column } from '@/components/table/DataTable';
import { EVENTS, PODS, resourceOf, type Kind } from './kinds';
import { headings, health, rows, shownHeadings, type Heading, type Row } from './table';
import { useDrawer } from './useDrawer';

/** Columns whose values are long, so that they share the remaining space. */
const FLEXIBLE = ['Images', 'Object', 'Message', 'Port(s)', 'Volume'];
const WIDTHS = new Map([
  ['Status', 140],
  ['Ready', 70],
  ['Restarts', 76],
  ['Last Seen', 90],
  ['Type', 100],
  ['Reason', 150],
  ['Desired', 76],
  ['Active', 70],
  ['Suspend', 80],
]);
const WIDE_ONLY = [
  'IP',
  'Node',
  'Internal-IP',
  'External-IP',
  'Available',
  'Duration',
  'Up-to-date',
  'Access Modes',
  'StorageClass',
  'Volume',
  'Object',
];

export function StatusBadge({ status }: { status: string }) {
  return status ? <Badge tone={health(status)}>{status.slice(0, 80)}</Badge> : null;
}

function toColumn(kind: Kind, { name, time }: Heading): Column<Row> {
  const value = (row: Row) => row.cells.get(name);
  // The prefix keeps the tenant's column names apart from the page's own search parameters.
  const column = { id: `by-${name.toLowerCase()}`, header: name, value, wideOnly: WIDE_ONLY.includes(name) };
  const defaultWidth = kind.label === kind.kind ? undefined : 116;
  const width = FLEXIBLE.includes(name) ? undefined : (WIDTHS.get(name) ?? defaultWidth);

  if (time) return { ...column, width, unsearchable: true, cell: (row) => <Age time={value(row)} /> };
  const isStatus = name === 'Status' || (kind === EVENTS && name === 'Type');
  if (isStatus) {
    return { ...column, width, facet: true, essential: true, cell: (row) => <StatusBadge status={value(row) ?? ''} /> };
  }
  return { ...column, width };
}

function columnsOf(kind: Kind, shown: Heading[], withNamespace: boolean): Column<Row>[] {
  const [first, ...rest] = shown.map((heading) => toColumn(kind, heading));
  const namespace: Column<Row>[] = withNamespace
    ? [{ id: 'in', header: 'Namespace', width: 130, value: (row) => row.namespace }]
    : [];
  // The name of an event means nothing.
  if (kind === EVENTS && first) return [first, ...namespace, ...rest];

  const name: Column<Row> = { id: 'name', header: 'Name', value: (row) => row.name };
  const age: Column<Row> = {
    id: 'age',
    header: 'Age',
    width: 64,
    unsearchable: true,
    value: (row) => -Date.parse(row.created) || undefined,
    cell: (row) => <Age time={row.created} />,
  };
  return [name, ...namespace, ...(first ? [first] : []), ...rest, age];
}

interface Props {
  api: string;
  kind: Kind;
  namespace?: string;
  toolbar?: ReactNode;
  /** Selectors. With them, the table is a short one for a `Card`. */
  query?: Query;
}

/** The objects of one kind, with the columns that the tenant cluster computes. */
export function ObjectTable({ api, kind, namespace, toolbar, query }: Props) {
  const drawer = useDrawer();
  const list = useTableRows(resourceOf(kind, api), { namespace, query });
  const items = useMemo(() => rows(list.items), [list.items]);

  const definitions = list.items[0]?.columns;
  const withNamespace = kind.namespaced && !namespace;
  const bare = query !== undefined;
  const columns = useMemo(() => {
    const shown = shownHeadings(kind.id, headings(definitions)).filter(({ name }) => !bare || name !== 'IP');
    return columnsOf(kind, shown, withNamespace);
  }, [kind, definitions, withNamespace, bare]);

  const open = (row: Row, view?: string) =>
    drawer.open({ kindId: kind.id, namespace: row.namespace, name: row.name }, view);
  const noun = kind.label === kind.kind ? `${kind.kind} objects` : kind.label.toLowerCase();
  const next = namespace ? 'Choose another namespace, or create one' : 'Create one';

  return (
    <>
      {list.stale && (
        <Notice tone="warning">
          The tenant cluster does not respond, so this list may be out of date. Reconnecting.
        </Notice>
      )}
      <DataTable
        label={kind.label}
        list={{ ...list, items }}
        columns={columns}
        defaultSort={kind === EVENTS ? '-by-last seen' : 'name'}
        rowKey={(row) => row.key}
        onRowClick={open}
        rowMenu={kind === PODS ? (row) => <PodMenuItems open={(view) => open(row, view)} /> : undefined}
        toolbar={toolbar}
        {...(bare && { bare, urlPrefix: 'related-', maxHeight: 320 })}
        empty={
          <EmptyState
            icon={bare ? undefined : Boxes}
            title={`No ${noun}${namespace && !bare ? ` in ${namespace}` : ''}`}
          >
            {kind === EVENTS ? 'Events are kept for one hour.' : !bare && `${next} here or with kubectl.`}
          </EmptyState>
        }
      />
    </>
  );
}

function PodMenuItems({ open }: { open: (view: string) => void }) {
  const views = [
    ['logs', 'Logs', ScrollText],
    ['terminal', 'Terminal', SquareTerminal],
    ['yaml', 'YAML', FileCode],
  ] as const;
  return views.map(([view, label, Icon]) => (
    <Menu.Item key={view} leftSection={<Icon size={14} />} onClick={() => open(view)}>
      {label}
    </Menu.Item>
  ));
}
