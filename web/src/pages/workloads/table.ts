/** The columns and cells of the tables that a tenant cluster computes. */

import type { TableRow } from '@/api/serverTable';
import type { Tone } from '@/components/Badge';
import { at, list, text, timestamp } from './untrusted';

/** Maximum number of columns. */
const MAX_COLUMNS = 24;

export interface Heading {
  name: string;
  /** True if kubectl shows the column only with `-o wide`. */
  wide: boolean;
  /** True if the cells are times. */
  time: boolean;
}

export interface Row {
  key: string;
  name: string;
  namespace: string;
  created: string;
  /** Cells by column name. Times are in RFC 3339 form. */
  cells: ReadonlyMap<string, string>;
}

const TIME_COLUMNS = ['Age', 'Last Seen', 'First Seen', 'Last Schedule'];

/** Reads the column definitions of a table. */
export function headings(definitions: unknown): Heading[] {
  return list(definitions)
    .slice(0, MAX_COLUMNS)
    .map((column) => {
      const name = text(column, 'name').slice(0, 40);
      const time = text(column, 'type') === 'date' || TIME_COLUMNS.includes(name);
      return { name, wide: Boolean(at(column, 'priority')), time };
    });
}

const SECONDS: Record<string, number> = { s: 1, m: 60, h: 3600, d: 86_400, y: 31_536_000 };

/** Converts an age such as `2m30s` to a time, because the age would be out of date a second later. */
function ageToTime(age: string, now: number): string {
  if (!/^(\d{1,3}[smhdy]){1,2}$/.test(age)) return '';
  const parts = [...age.matchAll(/(\d+)(\D)/g)];
  const seconds = parts.reduce((sum, [, amount, unit]) => sum + Number(amount) * (SECONDS[unit ?? ''] ?? 0), 0);
  return new Date(now - seconds * 1000).toISOString();
}

function toRow(object: TableRow): Row {
  const values = list(object.cells);
  const columns = headings(object.columns);
  const now = object.received ?? 0;

  const cells = new Map<string, string>();
  columns.forEach((column, index) => {
    const value = text(values[index]);
    cells.set(column.name, column.time ? ageToTime(value, now) : value.replace(/^<(none|unset)>$/, ''));
  });

  // These two also contain an age.
  const restarts = cells.get('Restarts');
  if (restarts) cells.set('Restarts', restarts.replace(/ \(\w+ ago\)$/, ''));
  if (cells.get('Status') === 'Running') cells.delete('Duration');

  const name = text(object, 'metadata', 'name');
  const namespace = text(object, 'metadata', 'namespace');
  return {
    key: `${namespace}/${name}`,
    name,
    namespace,
    created: timestamp(object, 'metadata', 'creationTimestamp'),
    cells,
  };
}

const converted = new WeakMap<TableRow, Row>();

/** Returns the rows as text. Each is converted once, however often the others change. */
export function rows(objects: TableRow[]): Row[] {
  return objects.map((object) => {
    if (!converted.has(object)) converted.set(object, toRow(object));
    return converted.get(object) as Row;
  });
}

/** The columns between name and age of the common kinds. They include the useful ones of `-o wide`. */
const CHOSEN = new Map([
  ['pods', ['Status', 'Ready', 'Restarts', 'IP', 'Node']],
  ['deployments.apps', ['Ready', 'Up-to-date', 'Available', 'Images']],
  ['statefulsets.apps', ['Ready', 'Images']],
  ['daemonsets.apps', ['Desired', 'Ready', 'Up-to-date', 'Available', 'Images']],
  ['jobs.batch', ['Status', 'Completions', 'Duration', 'Images']],
  ['cronjobs.batch', ['Schedule', 'Suspend', 'Active', 'Last Schedule']],
  ['services', ['Type', 'Cluster-IP', 'External-IP', 'Port(s)']],
  ['persistentvolumeclaims', ['Status', 'Volume', 'Capacity', 'Access Modes', 'StorageClass']],
  ['nodes', ['Status', 'Roles', 'Version', 'Internal-IP']],
  ['events', ['Last Seen', 'Type', 'Reason', 'Object', 'Message']],
]);

/** Returns the columns to show for a kind, apart from name, namespace and age. */
export function shownHeadings(kindId: string, columns: Heading[]): Heading[] {
  const chosen = CHOSEN.get(kindId);
  if (chosen) return chosen.flatMap((name) => columns.find((column) => column.name === name) ?? []);
  const isFirst = (column: Heading) => columns.find(({ name }) => name === column.name) === column;
  return columns.filter(
    (column) => !column.wide && !['Name', 'Age', 'Created At', ''].includes(column.name) && isFirst(column),
  );
}

/** Classifies the status of a pod, job, node, claim or event. */
export function health(status: string): Tone {
  if (/^(Running|Ready|Bound|Active|Available)$/.test(status)) return 'success';
  if (/Err|BackOff|Fail|OOM|Evicted|NotReady|Lost|Invalid|Exceeded|ExitCode|Signal/.test(status)) return 'danger';
  if (/^(Pending|ContainerCreating|PodInitializing|Terminating|Init:)/.test(status)) return 'info';
  return /Warning|Unknown|SchedulingDisabled|SchedulingGated/.test(status) ? 'warning' : 'neutral';
}
