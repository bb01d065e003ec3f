/**
 * Reads the audit log from its end. The API lists events oldest first, but their sequence numbers have no gaps, so the
 * position of any page is known.
 */

import type { AuditEvent } from './event';

export interface EventList {
  metadata: { resourceVersion: string; continue?: string; remainingItemCount?: number };
  items: AuditEvent[];
}

/** Sends a list request with these query parameters. */
export type ListEvents = (query: Record<string, string>) => Promise<EventList>;

/** The sequence numbers of the retained events at one revision. `last` is less than `first` if there are none. */
export interface Extent {
  first: number;
  last: number;
  revision: string;
}

/** Returns the name of the event with this sequence number. */
export const eventName = (sequence: number) => String(sequence).padStart(20, '0');

export async function readExtent(list: ListEvents): Promise<Extent> {
  const { metadata, items } = await list({ limit: '1' });
  const first = items[0]?.spec.sequence ?? 1;
  const last = first + items.length + (metadata.remainingItemCount ?? 0) - 1;
  return { first, last, revision: metadata.resourceVersion };
}

/**
 * Returns the events `from` to `to`, oldest first.
 *
 * The API has no parameter for the start of a list, so this builds a continue token. It must agree with
 * `ContinueToken` in `gateway/apiserver/src/options.rs`. The UI ships in the same binary, and a journey checks it.
 */
export async function readRange(list: ListEvents, extent: Extent, from: number, to: number): Promise<AuditEvent[]> {
  const [start, end] = [Math.max(from, extent.first), Math.min(to, extent.last)];
  if (start > end) return [];
  const position = { v: 'meta.k8s.io/v1', rv: Number(extent.revision), start: `/${eventName(start - 1)}` };
  const token = btoa(JSON.stringify(position)).replaceAll('+', '-').replaceAll('/', '_').replaceAll('=', '');
  const { items } = await list({ limit: String(end - start + 1), continue: token });
  return items;
}

/** Returns the sequence number of the last event at or before `time`. The times in the log never decrease. */
export async function lastAtOrBefore(list: ListEvents, extent: Extent, time: number): Promise<number> {
  let [low, high] = [extent.first - 1, extent.last];
  while (low < high) {
    const middle = Math.ceil((low + high) / 2);
    // oxlint-disable-next-line no-await-in-loop -- Each step of a binary search depends on the previous one.
    const [event] = await readRange(list, extent, middle, middle);
    if (event && event.spec.at <= time) low = middle;
    else high = middle - 1;
  }
  return low;
}
