/** The file formats of exported audit events. */

import { toCsv } from '@/lib/csv';
import {
  annotation,
  type AuditEvent,
  changesOf,
  changeText,
  objectOf,
  projectOf,
  resourceOf,
  resultOf,
  userOf,
} from './event';

/** Returns the line that `hanse audit export` writes: the event, with its link of the hash chain in annotations. */
export function jsonLine({ spec, status }: AuditEvent): string {
  const link = Object.entries(spec).map(([field, value]) => [`audit.hanse.dev/${field}`, String(value)]);
  return `${JSON.stringify({ ...status, annotations: { ...status.annotations, ...Object.fromEntries(link) } })}\n`;
}

const COLUMNS: Record<string, (event: AuditEvent) => string | number | undefined> = {
  sequence: (event) => event.spec.sequence,
  time: (event) => new Date(event.spec.at).toISOString(),
  user: userOf,
  impersonated: (event) => event.status.impersonatedUser?.username,
  verb: (event) => event.status.verb,
  action: (event) => annotation(event, 'hanse.dev/action'),
  changes: (event) => changesOf(event).map(changeText).join('; '),
  resource: resourceOf,
  object: objectOf,
  project: projectOf,
  target: (event) => annotation(event, 'hanse.dev/target'),
  result: resultOf,
  code: (event) => event.status.responseStatus?.code,
  source: (event) => event.status.sourceIPs?.[0],
  request: (event) => event.status.auditID,
};

/** Returns the events as CSV. */
export function csv(events: AuditEvent[]): string {
  return toCsv(COLUMNS, events);
}
