import { QueryClient } from '@tanstack/react-query';
import { useMemo, useSyncExternalStore } from 'react';
import { Store } from '@/lib/store';
import { ApiError, MANAGEMENT, withQuery, type Query } from './client';
import { Collection, type ListState, type Source } from './collection';
import { connection } from './connection';
import { apiPath, type KubeObject, type Resource } from './resources';
import type { TableRow } from './serverTable';
import type { Self } from './session';

/** An unused collection keeps its watch for this long, so that going back to a page needs no new list. */
const LINGER_MS = 30_000;
/** Most unused collections that keep their watch. An HTTP/2 connection has a limited number of streams. */
const MAX_LINGERING = 20;

/** Cache for responses that cannot be watched, such as reviews and subresources. */
export const queryClient = new QueryClient({
  defaultOptions: { queries: { retry: false, staleTime: 30_000 }, mutations: { networkMode: 'always' } },
});

/** True while a watch of the management API that the page shows is interrupted. */
export const watchInterrupted = new Store(false);

interface Entry {
  collection: Collection<KubeObject>;
  users: number;
  expiry?: ReturnType<typeof setTimeout>;
}

/** The running collections by URL. Components that show the same objects share one list and one watch. */
const entries = new Map<string, Entry>();

function remove(key: string): void {
  clearTimeout(entries.get(key)?.expiry);
  entries.get(key)?.collection.stop();
  entries.delete(key);
}

function updateInterrupted(): void {
  const shown = [...entries].filter(([key, { users }]) => users > 0 && key.startsWith(MANAGEMENT));
  watchInterrupted.set(shown.some(([, { collection }]) => collection.state.get().stale));
}

function subscribe(key: string, source: Source, listener: () => void): () => void {
  let entry = entries.get(key);
  if (!entry) {
    entry = { collection: new Collection(source), users: 0 };
    entries.set(key, entry);
    entry.collection.state.subscribe(updateInterrupted);
    entry.collection.restart();
  } else if (entry.users === 0 && !entry.collection.watched) {
    entry.collection.restart();
  }

  clearTimeout(entry.expiry);
  entry.users++;
  updateInterrupted();

  const unsubscribe = entry.collection.state.subscribe(listener);
  return () => {
    unsubscribe();
    entry.users--;
    if (entry.users > 0) return;

    updateInterrupted();
    entry.expiry = setTimeout(() => remove(key), LINGER_MS);
    const unused = [...entries].filter(([, { users }]) => users === 0);
    for (const [oldKey] of unused.slice(0, -MAX_LINGERING)) remove(oldKey);
  };
}

/** Reads again whatever has no watch. Call it after a change that did not go through `api/write`. */
export function refresh(): void {
  void queryClient.invalidateQueries();
  for (const { collection, users } of entries.values()) if (users > 0 && !collection.watched) collection.restart();
}

// Watches on a server that vanished never end by themselves, and those that are waiting to retry need not wait longer.
let wasLost = false;
connection.subscribe(() => {
  const { state } = connection.get();
  if (wasLost && state !== 'lost') {
    for (const { collection } of entries.values()) collection.restart();
    void queryClient.invalidateQueries();
  }
  wasLost = state === 'lost';
});

const LOADING: ListState<never> = { items: [], loading: true, stale: false };
const DISABLED: ListState<never> = { items: [], loading: false, stale: false };

function useCollection<T extends KubeObject>(source: Source | undefined): ListState<T> {
  const serialized = JSON.stringify(source);
  const store = useMemo(() => {
    if (serialized === undefined) return { subscribe: () => () => undefined, get: () => DISABLED };
    const stable = JSON.parse(serialized) as Source;
    const key = withQuery(stable.path, { ...stable.query, table: stable.table });
    return {
      subscribe: (listener: () => void) => subscribe(key, stable, listener),
      get: () => entries.get(key)?.collection.state.get() ?? LOADING,
    };
  }, [serialized]);
  return useSyncExternalStore(store.subscribe, store.get) as ListState<T>;
}

export interface ListOptions {
  namespace?: string;
  /** Parameters of the list and the watch, such as `labelSelector`, `fieldSelector` and `extended`. */
  query?: Query;
  /** If false, nothing is requested and the list is empty. */
  enabled?: boolean;
}

/** Returns the objects of a kind, and keeps them up to date. */
export function useList<T extends KubeObject>(kind: Resource<T>, options: ListOptions = {}): ListState<T> {
  const { namespace, query = {}, enabled = true } = options;
  return useCollection<T>(enabled ? { path: apiPath(kind, { namespace }), query } : undefined);
}

/** Returns the objects of a kind as the rows that kubectl shows, and keeps them up to date. */
export function useTableRows(kind: Resource, { namespace, query = {} }: ListOptions = {}): ListState<TableRow> {
  return useCollection<TableRow>({ path: apiPath(kind, { namespace }), query, table: true });
}

/** One object. Once `loading` is false, either `data` or `error` is set. */
export interface ObjectState<T> {
  data?: T;
  loading: boolean;
  error?: ApiError;
  stale: boolean;
  /** True if the user may get the object but not watch it. */
  unwatched?: boolean;
}

/** Returns one object, and keeps it up to date. A missing or deleted object is an error with code 404. */
export function useObject<T extends KubeObject>(kind: Resource<T>, name: string, options: ListOptions = {}) {
  const { namespace, enabled = true } = options;
  const query = { ...options.query, fieldSelector: `metadata.name=${name.replace(/[\\,=]/g, '\\$&')}` };

  const isRestricted = !kind.api && queryClient.getQueryData<Self>(['self'])?.unrestricted === false;
  const requires = isRestricted ? { verb: 'watch', resource: kind, namespace, name } : undefined;
  const source = enabled
    ? { path: apiPath(kind, { namespace }), query, objectPath: apiPath(kind, { namespace, name }), requires }
    : undefined;

  const { items, loading, error, stale, unwatched } = useCollection<T>(source);
  return useMemo((): ObjectState<T> => {
    const data = items.find((item) => item.metadata.name === name);
    if (data || loading || !enabled) return { data, loading, stale, unwatched };
    return { loading, stale, error: error ?? new ApiError(404, `"${name}" does not exist, or you may not see it.`) };
  }, [items, loading, error, stale, unwatched, name, enabled]);
}
