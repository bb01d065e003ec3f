/** The filters of the audit page. */

import { shellQuote } from '@/lib/format';
import {
  annotation,
  type AuditEvent,
  projectOf,
  resourceOf,
  RESULTS,
  resultOf,
  sentenceText,
  userOf,
  verbOf,
} from './event';

/** The values of the filters, as they are in the URL. The empty string matches everything. */
export interface Filter {
  q: string;
  user: string;
  verb: string;
  resource: string;
  project: string;
  result: string;
  /** Length of the time range, such as `12h`. */
  since: string;
  /** End of the time range in RFC 3339 form. Without one, the range ends now. */
  until: string;
}

export const NO_FILTER: Filter = {
  q: '',
  user: '',
  verb: '',
  resource: '',
  project: '',
  result: '',
  since: '',
  until: '',
};

/** Reads the filters from search parameters. */
export function parseFilter(params: Record<string, string | undefined>): Filter {
  return { ...NO_FILTER, ...Object.fromEntries(Object.keys(NO_FILTER).map((name) => [name, params[name] ?? ''])) };
}

const MILLISECONDS: Record<string, number> = { m: 60_000, h: 3_600_000, d: 86_400_000 };

/** Returns the end of the time range in milliseconds, if it has one. */
export function rangeEnd({ until }: Pick<Filter, 'until'>): number | undefined {
  const end = Date.parse(until);
  return Number.isNaN(end) || !/^\d{4}-/.test(until) ? undefined : end;
}

/** Returns the start of the time range in milliseconds, or 0. */
export function rangeStart(filter: Pick<Filter, 'since' | 'until'>, now: number): number {
  const [, amount, unit = ''] = /^(\d{1,4})([mhd])$/.exec(filter.since) ?? [];
  return amount ? (rangeEnd(filter) ?? now) - Number(amount) * (MILLISECONDS[unit] ?? 0) : 0;
}

const searchTexts = new WeakMap<AuditEvent, string>();

function searchText(event: AuditEvent): string {
  const cached = searchTexts.get(event);
  if (cached !== undefined) return cached;
  const { verb, auditID, requestURI, sourceIPs, responseStatus, objectRef } = event.status;
  const parts = [sentenceText(event), verb, resourceOf(event), objectRef?.namespace, requestURI, auditID, sourceIPs];
  const outcome = [responseStatus?.code, responseStatus?.message, annotation(event, 'hanse.dev/reason')];
  const changes = annotation(event, 'hanse.dev/changes');
  const text = [...parts, ...outcome, changes].join(' ').toLowerCase();
  searchTexts.set(event, text);
  return text;
}

/** Returns the query parameters with which the server applies all filters but the search text. */
export function serverQuery(filter: Filter, now: number): Record<string, string> {
  const { user, verb, resource, project } = filter;
  const [since, until] = [rangeStart(filter, now), rangeEnd(filter)].map(
    (time) => time && new Date(time).toISOString(),
  );
  const result = RESULTS.find((known) => known === filter.result);
  const entries = Object.entries({ user, verb, resource, project, result, since, until });
  return Object.fromEntries(entries.flatMap(([name, value]) => (value ? [[name, value]] : [])));
}

/** Returns the test for a filter. It also selects among the events of a watch, which the server does not filter. */
export function matcher(filter: Filter, now: number): (event: AuditEvent) => boolean {
  const words = filter.q.toLowerCase().split(/\s+/).filter(Boolean);
  const start = rangeStart(filter, now);
  const end = rangeEnd(filter) ?? Infinity;
  const among = (wanted: string, ...actual: (string | undefined)[]) => !wanted || actual.includes(wanted);
  return (event) =>
    event.spec.at >= start &&
    event.spec.at <= end &&
    among(filter.user, userOf(event), event.status.impersonatedUser?.username) &&
    among(filter.verb, event.status.verb, verbOf(event)) &&
    among(filter.resource, event.status.objectRef?.resource, resourceOf(event)) &&
    among(filter.project, projectOf(event)) &&
    among(filter.result, resultOf(event)) &&
    words.every((word) => searchText(event).includes(word));
}

/** Returns the command that lists the same events, and the filters for which it has no flag. */
export function command(filter: Filter): { text: string; omitted: string[] } {
  const since = rangeEnd(filter) === undefined ? filter.since : '';
  const { project, user, verb, resource } = filter;
  const flags = Object.entries({ project, since, user, verb, resource })
    .filter(([, value]) => value)
    .map(([name, value]) => `--${name}${value.startsWith('-') ? '=' : ' '}${shellQuote(value)}`);
  if (filter.result === 'Denied') flags.push('--denied');

  const omitted: string[] = [];
  if (filter.q) omitted.push('search text');
  if (filter.result && filter.result !== 'Denied') omitted.push('result');
  if (rangeEnd(filter) !== undefined) omitted.push('time range');

  return { text: ['hanse audit list', ...flags].join(' '), omitted };
}
