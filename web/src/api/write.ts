import { conflictingFields, getIn, mergePatch, setIn } from '@/lib/json';
import { notifyWarning } from '@/components/notify';
import { ApiError, MANAGEMENT, parseWarnings, readText, request, send, type RequestOptions } from './client';
import { refresh } from './live';
import { apiPath, objectPath, toManifest, type KubeObject, type Resource } from './resources';

/** Most attempts to save an object whose other fields keep changing. */
const MAX_SAVE_ATTEMPTS = 5;
/** The `warn-agent` of the warnings that say what a revocation has not reached. */
const REVOCATION_WARNING_AGENT = 'hanse-revocation';

export interface WriteOptions {
  /** If true, the server validates the change and returns the result, but stores nothing. */
  dryRun?: boolean;
  /** The code of a loss that the user has seen and accepted. */
  confirmLoss?: string;
}

/** Returns the field that takes a confirmation code. A command has its parameters in `spec`, unlike other actions. */
function confirmationField({ method, body }: RequestOptions): string[] {
  if (method === 'PATCH') return ['metadata', 'annotations', 'hanse.dev/confirm-loss'];
  return getIn(body, 'spec') ? ['spec', 'confirmLoss'] : ['confirmLoss'];
}

/** Sends a change, and then refreshes whatever has no watch. If it would lose something, the user is asked first. */
export async function write<T>(path: string, options: RequestOptions & WriteOptions): Promise<T> {
  const query = { ...options.query, dryRun: options.dryRun ? 'All' : undefined };
  const field = confirmationField(options);
  const body = options.confirmLoss ? setIn(options.body as object, field, options.confirmLoss) : options.body;
  try {
    // Unlike the requests that a page makes by itself, a change inside a tenant cluster counts as activity.
    const headers = path.startsWith(MANAGEMENT) ? options.headers : { 'X-Hanse-No-Activity': 'false' };
    const response = await send(path, { ...options, body, query, headers });
    const text = await readText(response);
    if (!options.dryRun) refresh();
    if (!options.dryRun && path.startsWith(MANAGEMENT)) {
      const header = response.headers.get('Warning');
      parseWarnings(header, REVOCATION_WARNING_AGENT).forEach(notifyWarning);
      // The dialogs that create and delete objects show the other warnings themselves.
      if (options.method === 'PATCH') parseWarnings(header).forEach(notifyWarning);
    }
    return (text ? JSON.parse(text) : undefined) as T;
  } catch (error) {
    const { refusal } = ApiError.from(error);
    if (!refusal || options.dryRun || !path.startsWith(MANAGEMENT)) throw error;
    await (await import('@/components/loss')).confirmLoss(refusal);
    return write(path, { ...options, confirmLoss: refusal.code });
  }
}

/** Parameters with which the server rejects unknown fields. */
export const STRICT = { fieldManager: 'hanse-ui', fieldValidation: 'Strict' };

export function create<T extends KubeObject>(kind: Resource<T>, object: T, options?: WriteOptions): Promise<T> {
  const body = { apiVersion: kind.apiVersion, kind: kind.kind, ...object };
  return write(apiPath(kind, { namespace: object.metadata.namespace }), { body, query: STRICT, ...options });
}

/** Applies a JSON Merge Patch, in which `null` removes a field. It fails if the object has been replaced. */
export function patch<T extends KubeObject>(kind: Resource<T>, object: T, changes: object, options?: WriteOptions) {
  const { metadata } = changes as { metadata?: object };
  const body = { ...changes, metadata: { ...metadata, uid: object.metadata.uid } };
  return write<T>(objectPath(kind, object), { method: 'PATCH', body, query: { fieldManager: 'hanse-ui' }, ...options });
}

/** Sends a command, and returns the changed object. It fails if the object has been replaced. */
export function runCommand<T extends KubeObject>(kind: Resource<T>, object: T, name: string, spec: object = {}) {
  return write<T>(objectPath(kind, object, name), { body: { metadata: { uid: object.metadata.uid }, spec } });
}

/** Deletes an object, unless another one has taken its name. */
export async function remove(kind: Resource, object: KubeObject, options?: WriteOptions): Promise<void> {
  const body = { apiVersion: 'v1', kind: 'DeleteOptions', preconditions: { uid: object.metadata.uid } };
  await write(objectPath(kind, object), { method: 'DELETE', body, ...options });
}

/** An edit that would overwrite someone else's change to the same fields. */
export class EditConflict<T> extends ApiError {
  constructor(
    readonly fields: string[],
    readonly latest: T,
  ) {
    super(409, `Someone else changed ${fields.join(', ')} while you were editing.`);
  }
}

/** Reports unknown fields by their paths. The server's own message quotes the whole patched object. */
function withUnknownFields(error: unknown): ApiError {
  const original = ApiError.from(error);
  const parts = original.causes.find(({ field }) => field === 'patch')?.message.split('strict decoding error: ') ?? [];
  const fields = [...(parts.slice(1).at(-1) ?? '').matchAll(/unknown field "([^"]+)"/g)].map((match) => match[1] ?? '');
  if (fields.length === 0) return original;
  const causes = fields.map((field) => ({ field, message: 'unknown field' }));
  return new ApiError(original.code, `Unknown fields: ${fields.join(', ')}.`, causes);
}

/**
 * Saves the difference between `base` and `edited` on top of the latest object, as a three-way merge. Changes to other
 * fields are kept. Throws an `EditConflict` if the same field has changed, unless `overwrite` is set.
 */
export async function saveEdit<T extends KubeObject>(
  kind: Resource<T>,
  base: T,
  edited: T,
  { overwrite, dryRun }: WriteOptions & { overwrite?: boolean } = {},
): Promise<T> {
  const path = objectPath(kind, base);
  const from = toManifest(base);
  const to = toManifest(edited);
  for (let attempt = 1; ; attempt++) {
    const latest = await request<T>(path);
    if (latest.metadata.uid !== base.metadata.uid) {
      throw new ApiError(409, `"${base.metadata.name}" was deleted and created again while you were editing.`);
    }
    const fields = overwrite ? [] : conflictingFields(from, to, toManifest(latest));
    if (fields.length > 0) throw new EditConflict(fields, latest);
    const body = mergePatch(from, to) as { metadata?: object };
    body.metadata = { ...body.metadata, resourceVersion: latest.metadata.resourceVersion };
    try {
      return await write<T>(path, { method: 'PATCH', body, query: STRICT, dryRun });
    } catch (error) {
      if (ApiError.from(error).code !== 409 || attempt === MAX_SAVE_ATTEMPTS) throw withUnknownFields(error);
    }
  }
}
