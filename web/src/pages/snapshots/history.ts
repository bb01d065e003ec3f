/** The times to which a tenant cluster can be restored. All numbers are milliseconds since the epoch. */

import type { Tenant } from '@/api/resources';
import type { Span } from '@/components/charts/axis';

/** Rounds a time down to the whole seconds that the API takes. */
export function wholeSeconds(time: number): number {
  return Math.floor(time / 1000) * 1000;
}

/** Returns the spans that can be restored, oldest first. They include both ends. */
export function restorableSpans({ status }: Tenant, now: number): Span[] {
  const { since, intervals = [] } = status?.history ?? {};
  const spans = intervals.map(({ from = '', until = '' }) => ({ start: Date.parse(from), end: Date.parse(until) }));
  if (!since) return spans;

  // The browser's clock may be behind the server's.
  const start = Date.parse(since);
  return [...spans, { start, end: Math.max(start, wholeSeconds(now)) }];
}

/** Returns the restorable time that is nearest to `time`, or undefined if there is none. */
export function nearestTime(spans: readonly Span[], time: number): number | undefined {
  const wanted = wholeSeconds(time);
  const candidates = spans.map(({ start, end }) => Math.min(Math.max(wanted, start), end));
  return candidates.toSorted((a, b) => Math.abs(a - wanted) - Math.abs(b - wanted))[0];
}

/** Formats a time for the API and the CLI: `2027-01-02T14:05:00Z`. */
export function toTimestamp(time: number): string {
  return new Date(wholeSeconds(time)).toISOString().replace('.000', '');
}

/** Formats a time as a `datetime-local` field does: in the browser's time zone, and without zero seconds. */
export function toFieldValue(time: number): string {
  const offset = new Date(time).getTimezoneOffset() * 60_000;
  return toTimestamp(time - offset).replace(/(:00)?Z$/, '');
}

/** Returns the time in a `datetime-local` field, or undefined while it is incomplete. */
export function fromFieldValue(value: string): number | undefined {
  const time = new Date(value).getTime();
  return Number.isNaN(time) ? undefined : time;
}

/** Explains why a tenant cluster has no time to which it can be restored. */
export function absenceOfHistory({ status }: Tenant): string {
  if (status?.history?.hours === 0) return 'Changes are not archived, because the history is turned off.';
  return 'No changes are archived. By default, that begins when the tenant cluster is 15 minutes old and awake.';
}
