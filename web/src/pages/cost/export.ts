import { toCsv } from '@/lib/csv';
import { hoursOf, type Metered, type Report, type Row } from './report';

/** Decimals with which amounts of money are exact. */
const DECIMALS = 6;

const PROJECT = { project: (row: Row) => row.project, project_uid: (row: Row) => row.projectUID };
const TENANT = { tenant: (row: Row) => row.tenant, tenant_uid: (row: Row) => row.tenantUID };
const OWNER = { owner: (row: Row) => row.owner };
const NAMES = { tenant: { ...PROJECT, ...TENANT, ...OWNER }, project: PROJECT, owner: OWNER };

const hours = (metered: Metered) => (row: Row) => hoursOf(row, metered).toFixed(DECIMALS);

/** Returns the rows of a report with the columns of `hanse cost -o csv`. */
export function reportCsv({ groupBy, rows, currency, start, end, meteredUntil }: Report): string {
  return toCsv<Row>(
    {
      ...NAMES[groupBy],
      control_plane_hours: hours('controlPlane'),
      node_hours: hours('node'),
      gpu_hours: hours('gpu'),
      cpu_hours: hours('cpu'),
      gib_hours: hours('memory'),
      sleep_hours: (row) => (row.sleepSeconds / 3600).toFixed(DECIMALS),
      cost: (row) => (row.costMicros / 1e6).toFixed(DECIMALS),
      saved: (row) => (row.savingsMicros / 1e6).toFixed(DECIMALS),
      currency: () => currency,
      period_start: () => start,
      period_end: () => (Date.parse(meteredUntil) < Date.parse(end) ? meteredUntil : end),
    },
    rows,
  );
}
