/** A search of the audit log from its end. The server applies the filters, and the browser the search text. */

import { ApiError } from '@/api/client';
import { delay, retryDelay } from '@/api/connection';
import { Store } from '@/lib/store';
import type { AuditEvent } from './event';

/** Most events in one response. */
export const CHUNK = 500;
/** Most requests in one step of a search. The user can ask for another step. */
export const MAX_REQUESTS = 20;
/** Most matching events that are kept. Beyond that, the oldest ones are dropped. */
export const MAX_MATCHES = 10_000;
/** New events are collected for this long, so that a burst causes one render. */
const BATCH_MS = 200;

export interface Criteria {
  /** The filters that the server applies. Without `until`, new events are added. */
  query?: Record<string, string>;
  matches: (event: AuditEvent) => boolean;
  /** Number of matches that one step looks for. */
  pageSize: number;
}

/** The response to a search. `continue` is the sequence number of the newest event that has not been searched. */
export interface EventList {
  metadata: { resourceVersion: string; continue?: string };
  /** Oldest first. */
  items: AuditEvent[];
  lastSequence: number;
}

/** The end of the log, as far as it is known. */
export interface Position {
  revision: string;
  sequence: number;
}

export interface AuditApi {
  list: (query: Record<string, string>) => Promise<EventList>;
  /** Yields the events after `position`, as a Kubernetes watch does. */
  watch: (position: Position, signal: AbortSignal) => AsyncIterable<{ type: string; object: AuditEvent }>;
}

export interface SearchState {
  /** The matches, newest first. */
  events: AuditEvent[];
  searching: boolean;
  /** Whether there are events that have not been searched. `full` means that no more matches can be kept. */
  older: 'more' | 'none' | 'full';
  /** Time of the oldest event that has been received, in milliseconds. */
  reached?: number;
  /** True while new events arrive. */
  live: boolean;
  error?: ApiError;
}

export class AuditSearch {
  readonly state = new Store<SearchState>({ events: [], searching: true, older: 'more', live: false });
  /** Sequence number of the newest event that has not been searched. */
  private cursor: number | undefined;
  private position: Position | undefined;
  private arrived: AuditEvent[] = [];
  private abort = new AbortController();

  constructor(
    private readonly api: AuditApi,
    private readonly criteria: Criteria,
  ) {}

  /** Starts the search, or resumes it after `stop`. */
  start(): void {
    this.abort = new AbortController();
    if (!this.position || this.state.get().searching) void this.loadOlder();
    if (this.position) void this.follow(this.position, this.abort.signal);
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
      await this.scan(signal);
      this.update({ searching: false });
    } catch (error) {
      if (!signal.aborted) this.update({ searching: false, error: ApiError.from(error) });
    }
  }

  private async scan(signal: AbortSignal): Promise<void> {
    const { query, matches, pageSize } = this.criteria;
    let missing = pageSize;
    for (let count = 0; missing > 0 && count < MAX_REQUESTS && this.state.get().older === 'more'; count++) {
      const page = { last: String(count === 0 ? pageSize : CHUNK), continue: String(this.cursor ?? '') };
      const { metadata, items, lastSequence } = await this.api.list({ ...query, ...page });
      signal.throwIfAborted();
      if (!this.position) {
        this.position = { revision: metadata.resourceVersion, sequence: lastSequence };
        void this.follow(this.position, signal);
      }
      const found = items.filter(matches).reverse().slice(0, missing);
      missing -= found.length;
      const last = missing === 0 ? found.at(-1) : items[0];
      this.cursor = last && last !== items[0] ? last.spec.sequence - 1 : Number(metadata.continue ?? 0);
      this.setEvents([...this.state.get().events, ...found], {
        older: this.cursor === 0 ? 'none' : 'more',
        reached: last?.spec.at ?? this.state.get().reached,
      });
    }
  }

  private async follow(position: Position, signal: AbortSignal): Promise<void> {
    if (this.criteria.query?.until) return;
    for (let failures = 0; !signal.aborted; failures++) {
      try {
        for await (const { type, object } of this.api.watch(position, signal)) {
          if (signal.aborted) return;
          if (type === 'ERROR') throw ApiError.fromStatus(Number((object as { code?: number }).code), object);
          if (!this.state.get().live) this.update({ live: true });
          failures = 0;
          position.revision = object.metadata.resourceVersion ?? position.revision;
          // The first search may already have returned it.
          if (type !== 'ADDED' || object.spec.sequence <= position.sequence) continue;
          position.sequence = object.spec.sequence;
          if (this.criteria.matches(object)) this.add(object);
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
    [this.cursor, this.position, this.arrived] = [undefined, undefined, []];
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
