export type Step = 'hour' | 'day' | 'month';

/** The parameters of a cost report that select its time. `end` is exclusive. */
export interface Range {
  start: string;
  end: string;
  step: Step;
}

const HOUR = 3_600_000;
const DAY = 24 * HOUR;
/** Age up to which the server has a record of each day. */
const DAILY_RECORDS = 95 * DAY;
const DEFAULT_PERIOD = 'month';
const MONTH = /^2\d{3}-(0[1-9]|1[0-2])$/;

const RECENT = [
  { value: '24h', label: 'Last 24 hours' },
  { value: '7d', label: 'Last 7 days' },
  { value: '30d', label: 'Last 30 days' },
  { value: '90d', label: 'Last 90 days' },
  { value: '12m', label: 'Last 12 months' },
  { value: DEFAULT_PERIOD, label: 'This month' },
];

/** Returns the start of the UTC month that is `offset` months after that of `time`. */
function monthStart(time: number, offset: number): number {
  const date = new Date(time);
  return Date.UTC(date.getUTCFullYear(), date.getUTCMonth() + offset);
}

const timestamp = (time: number) => new Date(time).toISOString().replace('.000', '');

/** Returns the period that a URL names: a recent one such as `7d`, or a month such as `2026-03`. */
export function parsePeriod(text = ''): string {
  return MONTH.test(text) || RECENT.some(({ value }) => value === text) ? text : DEFAULT_PERIOD;
}

/** Returns the recent periods, the twelve months before this one, and the selected month. */
export function periodChoices(selected: string, now: number) {
  const months = new Set(Array.from({ length: 12 }, (_, index) => timestamp(monthStart(now, -1 - index)).slice(0, 7)));
  if (MONTH.test(selected)) months.add(selected);
  return [...RECENT, ...[...months].map((value) => ({ value, label: formatStep(value, 'month') }))];
}

/** Returns the range of a period in whole UTC steps. A recent period includes the step that is in progress. */
export function rangeOf(period: string, now: number): Range {
  const range = (start: number, end: number, step: Step) => ({ start: timestamp(start), end: timestamp(end), step });

  if (period === DEFAULT_PERIOD || MONTH.test(period)) {
    const start = period === DEFAULT_PERIOD ? monthStart(now, 0) : Date.parse(period);
    return range(start, monthStart(start, 1), now - start < DAILY_RECORDS - DAY ? 'day' : 'month');
  }

  const count = Number.parseInt(period);
  if (period.endsWith('m')) return range(monthStart(now, 1 - count), monthStart(now, 1), 'month');

  const step = period.endsWith('h') ? 'hour' : 'day';
  const length = step === 'hour' ? HOUR : DAY;
  const end = (Math.floor(now / length) + 1) * length;
  return range(end - count * length, end, step);
}

const STEP_FORMATS: Record<Step, Intl.DateTimeFormat> = {
  hour: new Intl.DateTimeFormat('en', { timeZone: 'UTC', hour: '2-digit', minute: '2-digit', hourCycle: 'h23' }),
  day: new Intl.DateTimeFormat('en', { timeZone: 'UTC', month: 'short', day: 'numeric' }),
  month: new Intl.DateTimeFormat('en', { timeZone: 'UTC', month: 'short', year: 'numeric' }),
};

/** Names the hour, day or month that begins at `start`, in UTC. */
export function formatStep(start: string, step: Step): string {
  return STEP_FORMATS[step].format(new Date(start));
}
