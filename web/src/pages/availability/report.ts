import type { Bar } from '@/components/charts/Lanes';
import { formatTime, plural, sentence } from '@/lib/format';

// A report is not stored, so it is not in the OpenAPI documents. These types follow
// api/src/tenants/availability/report.rs.
export interface Period {
  start: string;
  /** Absent while the period lasts. */
  end?: string;
  seconds: number;
}

export interface Outage extends Period {
  message: string;
}

export interface Month {
  /** The UTC month, such as `2027-01`. */
  month: string;
  /** Absent if the tenant cluster was neither up nor down. */
  percent?: number;
  outages: number;
  downSeconds: number;
  asleepSeconds: number;
  unobservedSeconds: number;
}

/** The lists are sorted with the newest first. */
export interface Report {
  time: string;
  state: 'NotStarted' | 'Up' | 'Down' | 'Asleep' | 'Unobserved';
  months?: Month[];
  outages?: Outage[];
  unobserved?: Period[];
  /** Time from which the outages and the unobserved periods are complete. */
  listedSince?: string;
}

/** Longest time that the bar covers. */
const BAR_MS = 30 * 86_400_000;
/** Shortest time that the bar covers. */
const MIN_BAR_MS = 5 * 60_000;

/** Formats seconds with two units: `14.2 s`, `8 min 5 s`, `3 h 20 min`. Tenths are rounded up, as in the CLI. */
export function formatSeconds(exact: number): string {
  const seconds = Math.ceil(Math.round(exact * 1000) / 100) / 10;
  if (seconds < 100) return `${seconds} s`;

  const minutes = Math.floor(seconds / 60);
  if (minutes < 60) return `${minutes} min ${Math.floor(seconds % 60)} s`;
  return `${Math.floor(minutes / 60).toLocaleString('en')} h ${minutes % 60} min`;
}

/** Formats the percentage, which the server has rounded down. Rounding it again could hide an outage. */
export function formatPercent({ percent }: Month): string {
  return percent === undefined ? 'Not measured' : `${percent} %`;
}

/** Describes the outages of a month, and the time that its percentage leaves out. */
export function describeMonth({ outages, downSeconds, asleepSeconds, unobservedSeconds }: Month): string {
  const down = downSeconds > 0 ? `${plural(outages, 'outage')}, down for ${formatSeconds(downSeconds)}.` : 'No outage.';
  const omitted = [
    asleepSeconds > 0 && `${formatSeconds(asleepSeconds)} asleep`,
    unobservedSeconds > 0 && `${formatSeconds(unobservedSeconds)} not observed`,
  ].filter(Boolean);
  return omitted.length > 0 ? `${down} Not counted: ${omitted.join(', ')}.` : down;
}

function barOf({ start, end, seconds }: Period, index: number, tone: Bar['tone'], what: string): Bar {
  return {
    key: `${tone}/${index}`,
    start: Date.parse(start),
    end: end ? Date.parse(end) : Infinity,
    tone,
    hint: `${what}: ${formatSeconds(seconds)} from ${formatTime(start)}`,
  };
}

/** Returns a bar for each outage that ended after `from`, in milliseconds since the epoch. */
export function outageBars({ outages = [] }: Report, from: number): Bar[] {
  const bars = outages.map((outage, index) => barOf(outage, index, 'danger', sentence(outage.message)));
  return bars.filter(({ end }) => end >= from);
}

/** Returns the axis and the bars of a report, or undefined if the tenant cluster has never been ready. */
export function availabilityBar(report: Report): { from: number; to: number; bars: Bar[] } | undefined {
  if (!report.listedSince) return undefined;

  const to = Date.parse(report.time);
  const listedSince = Date.parse(report.listedSince);
  const from = Math.min(Math.max(listedSince, to - BAR_MS), to - MIN_BAR_MS);

  const known: Bar = { key: 'known', start: listedSince, end: to, tone: 'success', hint: 'No outage', frame: true };
  const unobserved = (report.unobserved ?? [])
    .map((period, index) => barOf(period, index, 'neutral', 'Not observed'))
    .filter(({ end }) => end >= from);
  return { from, to, bars: [known, ...unobserved, ...outageBars(report, from)] };
}
