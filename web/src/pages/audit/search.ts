/** A search of the audit log from its end. The API has no filters, so the browser reads the events and tests them. */

import { ApiError } from '@/api/client';
import { delay, retryDelay } from '@/api/connection';
import { Store } from '@/lib/store';
import type { AuditEvent } from './event';
import { lastAtOrBefore, readExtent, readRange, type Extent, type ListEvents } from './paging';

/** Number of events in one request. */
const CHUNK = 500;
/** Most events that one step of a search reads. The user can ask for another step. */
export const MAX_SCANNED = 10_000;
/** Most matching events that are kept. Beyond that, the oldest ones are dropped. */
export const MAX_MATCHES = 10_000;
/** New events are collected for this long, so that a burst causes one render. */
const BATCH_MS = 200;

export interface Criteria {
  matches: (event: AuditEvent) => boolean;
  /** Number of matches that one step looks for. */
  pageSize: number;
  /** Start of the time range in milliseconds. */
  start?: number;
  /** End of the time range in milliseconds. Without one, new events are added. */
  end?: number;
}

export interface AuditApi {
  list: ListEvents;
  watch: (revision: string, signal: AbortSignal) => AsyncIterable<{ type: string; object: AuditEvent }>;
}

export interface SearchState {
  /** The matches, newest first. */
  events: AuditEvent[];
  searching: boolean;
  /** Whether there are events that have not been searched. `full` means that no more matches can be kept. */
  older: 'more' | 'none' | 'full';
  /** Time of the oldest event that has been searched, in milliseconds. */
  reached?: number;
  /** True while new events arrive. */
  live: boolean;
  error?: ApiError;
}

export class AuditSearch {
  readonly state = new Store<SearchState>({ events: [], searching: true, older: 'more', live: false });
  /** Sequence number of the newest event that has not been searched. */
  private cursor: number | undefined;
  private revision: string | undefined;
  private arrived: AuditEvent[] = [];
  private abort = new AbortController();

  constructor(
    private readonly api: AuditApi,
    private readonly criteria: Criteria,
  ) {}

  /** Starts the search, or resumes it after `stop`. */
  start(): void {
    this.abort = new AbortController();
    if (this.cursor === undefined || this.state.get().searching) void this.loadOlder();
    if (this.cursor !== undefined) void this.follow(this.abort.signal);
  }

  stop(): void {
    this.abort.abort();
    this.update({ live: false });
  }

  /** Searches backwards until it has another page of matches. */
  async loadOlder(): Promise<void> {
    const { signal } = this.abort;
    this.update({ searching: true, error: undefined });
    try {
      // The revision of an earlier step may have been compacted.
      const extent = await readExtent(this.api.list);
      if (this.cursor === undefined) {
        const { end } = this.criteria;
        const cursor = end === undefined ? extent.last : await lastAtOrBefore(this.api.list, extent, end);
        signal.throwIfAborted();
        [this.cursor, this.revision] = [cursor, extent.revision];
        void this.follow(signal);
      }
      await this.scan(extent, this.cursor, signal);
      this.update({ searching: false });
    } catch (error) {
      if (!signal.aborted) this.update({ searching: false, error: ApiError.from(error) });
    }
  }

  private async scan(extent: Extent, from: number, signal: AbortSignal): Promise<void> {
    const { matches, pageSize, start = 0 } = this.criteria;
    let [cursor, missing] = [from, pageSize];
    while (missing > 0 && from - cursor < MAX_SCANNED && this.state.get().older === 'more') {
      const chunk = await readRange(this.api.list, extent, cursor - CHUNK + 1, cursor);
      signal.throwIfAborted();
      const inRange = chunk.filter(({ spec }) => spec.at >= start).reverse();
      const found = inRange.filter(matches).slice(0, missing);
      missing -= found.length;
      const last = missing === 0 ? found.at(-1) : inRange.at(-1);
      this.cursor = cursor = (last?.spec.sequence ?? 0) - 1;
      const isDone = cursor < extent.first || (missing > 0 && inRange.length < chunk.length);
      this.setEvents([...this.state.get().events, ...found], {
        older: isDone ? 'none' : 'more',
        reached: last?.spec.at,
      });
    }
  }

  private async follow(signal: AbortSignal): Promise<void> {
    if (this.criteria.end !== undefined) return;
    for (let failures = 0; !signal.aborted; failures++) {
      try {
        for await (const { type, object } of this.api.watch(this.revision ?? '', signal)) {
          if (signal.aborted) return;
          if (type === 'ERROR') throw ApiError.fromStatus(Number((object as { code?: number }).code), object);
          if (!this.state.get().live) this.update({ live: true });
          failures = 0;
          this.revision = object.metadata.resourceVersion ?? this.revision;
          if (type === 'ADDED' && this.criteria.matches(object)) this.add(object);
        }
      } catch (thrown) {
        const error = ApiError.from(thrown);
        if (signal.aborted) return;
        if (error.code === 410) return this.startOver();
        if (error.code === 403) return this.update({ live: false, error });
      }
      this.update({ live: false });
      await delay(retryDelay(failures));
    }
  }

  /** Discards everything, because the events since the last one are no longer in the watch history. */
  private startOver(): void {
    this.stop();
    [this.cursor, this.arrived] = [undefined, []];
    this.update({ events: [], older: 'more' });
    this.start();
  }

  private add(event: AuditEvent): void {
    if (this.arrived.push(event) > 1) return;
    setTimeout(() => {
      this.setEvents([...this.arrived.splice(0).reverse(), ...this.state.get().events]);
    }, BATCH_MS);
  }

  private setEvents(events: AuditEvent[], changes?: Partial<SearchState>): void {
    const full = events.length > MAX_MATCHES && { events: events.slice(0, MAX_MATCHES), older: 'full' as const };
    this.update({ events, ...changes, ...full });
  }

  private update(changes: Partial<SearchState>): void {
    this.state.set({ ...this.state.get(), ...changes });
  }
}
