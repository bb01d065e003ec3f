import { resource, type ObjectOf } from '@/api/resources';

export type PriceList = ObjectOf<'dev.hanse.v1.PriceList'>;
export const PRICE_LISTS = resource<PriceList>('hanse.dev/v1', 'PriceList', 'pricelists');
export const COST_REPORTS = resource('hanse.dev/v1', 'CostReport', 'costreports');

export type Grouping = 'tenant' | 'project' | 'owner';

/** The metered resources. `perHour` is the quantity in a report that makes one `unit`. */
export const RESOURCES = {
  controlPlane: { label: 'Control planes', unit: 'Control plane hours', perHour: 3600, color: 'var(--series-1)' },
  node: { label: 'Nodes', unit: 'Node hours', perHour: 3600, color: 'var(--series-2)' },
  gpu: { label: 'GPUs', unit: 'GPU hours', perHour: 3600, color: 'var(--series-3)' },
  cpu: { label: 'CPU', unit: 'CPU hours', perHour: 3600 * 1000, color: 'var(--series-4)' },
  memory: { label: 'Memory', unit: 'Memory GiB hours', perHour: 3600 * 1024, color: 'var(--series-5)' },
};
export type Metered = keyof typeof RESOURCES;
export const METERED = Object.keys(RESOURCES) as Metered[];

// A report is not stored, so it is not in the OpenAPI documents. These types follow api/src/services/cost.rs.
export interface Item {
  resource: Metered;
  /** The node type or the GPU model. */
  name: string;
  quantity: number;
  costMicros: number;
}

export interface Usage {
  costMicros: number;
  savingsMicros: number;
  sleepSeconds: number;
  items: Item[];
}

export interface Row extends Usage {
  project: string;
  projectUID: string;
  tenant: string;
  tenantUID: string;
  /** `user:NAME` or `team:NAME`. */
  owner: string;
}

export interface Report {
  groupBy: Grouping;
  start: string;
  end: string;
  meteredUntil: string;
  currency: string;
  prices: NonNullable<PriceList['spec']>;
  warnings: string[];
  total: Usage;
  totalRows: number;
  rows: Row[];
  series: (Usage & { start: string })[];
}

type Items = Pick<Usage, 'items'>;

function sum({ items }: Items, metered: Metered, field: 'quantity' | 'costMicros'): number {
  return items.reduce((total, item) => total + (item.resource === metered ? item[field] : 0), 0);
}

/** Returns the use of a resource in its unit, across all node types or GPU models. */
export function hoursOf(usage: Items, metered: Metered): number {
  return sum(usage, metered, 'quantity') / RESOURCES[metered].perHour;
}

/** Returns the cost of a resource, in millionths. */
export function costOf(usage: Items, metered: Metered): number {
  return sum(usage, metered, 'costMicros');
}

/** Formats millionths of a currency. An amount below 1 has four decimals, so that the first minutes are visible. */
export function formatMoney(micros: number, currency: string): string {
  const digits = micros > 0 && micros < 1e6 ? 4 : 2;
  const options = { minimumFractionDigits: digits, maximumFractionDigits: digits };
  return (micros / 1e6).toLocaleString('en', { style: 'currency', currency, ...options });
}

export function formatHours(hours: number): string {
  if (hours > 0 && hours < 0.01) return '<0.01';
  return hours.toLocaleString('en', { maximumFractionDigits: hours < 100 ? 2 : 0 });
}

/** Formats the label of an axis: `1.5K`, or `$1.5K` for millionths of a currency. */
export function formatTick(value: number, currency?: string): string {
  const options = { notation: 'compact', maximumSignificantDigits: 3 } as const;
  if (!currency) return value.toLocaleString('en', options);
  return (value / 1e6).toLocaleString('en', { style: 'currency', currency, ...options });
}
