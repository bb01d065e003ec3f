import { isObject } from '@/lib/json';
import { Store } from '@/lib/store';
import { ApiError, readLines, readText, request, send, type Query } from './client';
import { retryDelay } from './connection';
import { objectKey, type KubeObject } from './resources';
import { TABLE_TYPE, TableReader } from './serverTable';
import { review, type Action } from './session';

/** Watch events are collected for this long, so that a burst causes one render. */
const BATCH_MS = 100;
const PAGE_SIZE = 2000;
/** Most objects in one collection. */
const MAX_OBJECTS = 50_000;
/** Most pages in one list. A tenant cluster could otherwise send empty pages forever. */
const MAX_PAGES = 500;
/** Most text in one list, in UTF-16 code units. A watch that has delivered as much is replaced by a new list. */
const MAX_LENGTH = 200 * 1024 * 1024;

/** The objects of a collection, and how current they are. */
export interface ListState<T> {
  items: T[];
  /** True until the first list has succeeded or failed. */
  loading: boolean;
  /** Set if there are no objects to show because a request failed. */
  error?: ApiError;
  /** True while the watch is interrupted, so that `items` may be out of date. */
  stale: boolean;
  /** True if the API allows no watch, so that `items` change only through `refresh`. */
  unwatched?: boolean;
}

/** The requests that fill a collection. */
export interface Source {
  path: string;
  query: Query;
  /** Path of the only object that the query selects, for callers who may get it but not list it. */
  objectPath?: string;
  /** Permission that is reviewed before the list, because the audit log would record a denial. */
  requires?: Action;
  /** If true, the objects are `TableRow`s. */
  table?: boolean;
}

interface ListResponse {
  apiVersion?: string;
  kind?: string;
  metadata?: { resourceVersion?: string; continue?: string };
  items?: unknown[];
}

function isKubeObject(value: unknown): value is KubeObject {
  return isObject(value) && isObject(value.metadata) && typeof value.metadata.name === 'string';
}

/** Returns true if repeating the request cannot help until something else changes. */
function isPermanent({ code }: ApiError): boolean {
  return [400, 401, 403, 404, 405, 413, 422].includes(code);
}

/** A local copy of a Kubernetes collection. It lists once and then watches, like a client-go reflector. */
export class Collection<T extends KubeObject> {
  readonly state = new Store<ListState<T>>({ items: [], loading: true, stale: false });
  /** False if the API does not allow a watch, so that the collection changes only through `restart`. */
  watched = true;
  private objects = new Map<string, T>();
  private resourceVersion: string | undefined;
  private abort = new AbortController();
  private batch: ReturnType<typeof setTimeout> | undefined;
  private readonly tables = new TableReader();
  /** Length of the watch events since the last list. */
  private watchedLength = 0;

  constructor(private readonly source: Source) {}

  private get headers(): Record<string, string> {
    return this.source.table ? { Accept: TABLE_TYPE } : {};
  }

  /** Starts to follow the collection, or replaces the current request. A watch resumes where it stopped. */
  restart(): void {
    this.stop();
    this.abort = new AbortController();
    if (!this.watched) this.resourceVersion = undefined;
    void this.run(this.abort.signal);
  }

  stop(): void {
    this.abort.abort();
  }

  private async run(signal: AbortSignal): Promise<void> {
    for (let failures = 0; !signal.aborted; failures++) {
      const started = Date.now();
      try {
        if (this.resourceVersion === undefined) await this.list(signal);
        if (this.watched) await this.watch(signal);
        if (!this.watched) return;
      } catch (thrown) {
        if (signal.aborted || !this.handleError(ApiError.from(thrown))) return;
      }
      if (Date.now() - started > 10_000) failures = 0;
      await new Promise((resolve) => setTimeout(resolve, retryDelay(failures)));
    }
  }

  /** Shows the failure, and returns true if the request should be repeated. */
  private handleError(error: ApiError): boolean {
    const current = this.state.get();
    if (isPermanent(error)) {
      this.watched = false;
      this.objects.clear();
      this.state.set({ items: [], loading: false, error, stale: false });
      return false;
    }
    // 410 Gone: the history is compacted, or the user's permissions have changed.
    if (error.code === 410) this.resourceVersion = undefined;
    else if (current.loading || current.error) this.state.set({ items: [], loading: false, error, stale: false });
    else this.state.set({ ...current, stale: true });
    return true;
  }

  private async list(signal: AbortSignal): Promise<void> {
    const { path, query, objectPath, requires } = this.source;
    const objects = new Map<string, T>();
    let page: ListResponse = {};

    try {
      if (requires && !(await review(requires)).allowed) throw new ApiError(403, 'You may not watch this object.');
      let length = 0;
      for (let pages = 0; pages === 0 || page.metadata?.continue; pages++) {
        if (pages === MAX_PAGES) throw new ApiError(413, 'The list has too many pages.');
        const next = { ...query, limit: PAGE_SIZE, continue: page.metadata?.continue };
        const response = await send(path, { query: next, headers: this.headers, signal });
        const text = await readText(response, MAX_LENGTH - length);
        length += text.length;

        page = JSON.parse(text) as ListResponse;
        const type = { apiVersion: page.apiVersion, kind: page.kind?.replace(/List$/, '') };
        const items = this.tables.read(page) ?? page.items ?? [];
        for (const item of items) if (isKubeObject(item)) add(objects, { ...type, ...item } as T);
      }

      // Computed kinds have no resource version and cannot be watched.
      this.watched = Boolean(page.metadata?.resourceVersion);
    } catch (error) {
      if (!objectPath || ![403, 405].includes(ApiError.from(error).code)) throw error;
      add(objects, await request<T>(objectPath, { query: { extended: query.extended }, signal }));
      this.watched = false;
    }

    signal.throwIfAborted();
    this.objects = objects;
    this.watchedLength = 0;
    this.resourceVersion = page.metadata?.resourceVersion;
    this.publish();
  }

  private async watch(signal: AbortSignal): Promise<void> {
    const query = {
      ...this.source.query,
      watch: true,
      allowWatchBookmarks: true,
      resourceVersion: this.resourceVersion,
    };
    let response: Response;
    try {
      response = await send(this.source.path, { query, headers: this.headers, signal });
    } catch (error) {
      if (![403, 405].includes(ApiError.from(error).code)) throw error;
      // Either the kind has no watch or the user has lost access to it. Only a list can tell.
      await this.list(signal);
      this.watched = false;
      return;
    }
    if (this.state.get().stale) this.publish();
    for await (const line of readLines(response)) {
      signal.throwIfAborted();
      this.watchedLength += line.length;
      if (this.watchedLength > MAX_LENGTH) throw new ApiError(410, 'The watch has delivered too much.');
      if (line) this.apply(JSON.parse(line) as { type: string; object: T });
    }
  }

  private apply({ type, object }: { type: string; object: T }): void {
    if (type === 'ERROR') {
      const error = ApiError.fromStatus(Number((object as { code?: unknown }).code), object);
      // A watch also ends like this when permissions are reduced. A new list shows what is still visible.
      throw error.code === 403 ? new ApiError(410, error.message) : error;
    }

    this.resourceVersion = object.metadata.resourceVersion;
    const rows = this.source.table && this.tables.read(object);
    const changed = rows ? rows[0] : object;
    if (type === 'BOOKMARK' || !isKubeObject(changed)) return;

    if (type === 'DELETED') this.objects.delete(objectKey(changed));
    else add(this.objects, changed as T);
    this.batch ??= setTimeout(() => this.publish(this.state.get()), BATCH_MS);
  }

  private publish({ stale, error }: Partial<ListState<T>> = {}): void {
    clearTimeout(this.batch);
    this.batch = undefined;
    const unwatched = !this.watched || undefined;
    this.state.set({ items: [...this.objects.values()], loading: false, stale: stale ?? false, error, unwatched });
  }
}

function add<T extends KubeObject>(objects: Map<string, T>, object: T): void {
  // No page shows managed fields, and they are often half of an object's size.
  delete object.metadata.managedFields;
  objects.set(objectKey(object), object);
  if (objects.size > MAX_OBJECTS) {
    throw new ApiError(413, `There are more than ${MAX_OBJECTS} objects. Choose a namespace, or use kubectl.`);
  }
}
