import { useState, type ChangeEvent } from 'react';
import { ApiError, type FieldError } from '@/api/client';
import { toManifest, type KubeObject, type Resource } from '@/api/resources';
import type { Action } from '@/api/session';
import { create, saveEdit } from '@/api/write';
import { sentence } from '@/lib/format';
import { applyPatch, formatPath, getIn, isEqual, mergePatch, setIn, type FieldPath } from '@/lib/json';

/** The state of a form that creates or edits one object. */
export interface Editor<T extends KubeObject> {
  isNew: boolean;
  /** The object as edited, without status. */
  draft: T;
  /** The object before the edit, without status. */
  original: T;
  dirty: boolean;
  saving: boolean;
  /** The permission that saving needs. */
  requires: Action;
  /** Failure of the last attempt to save. It is an `EditConflict` if someone else changed the same fields. */
  error?: ApiError;
  setDraft: (draft: T | ((draft: T) => T)) => void;
  /** Sets one field. `undefined` removes it. */
  set: (path: FieldPath, value: unknown) => void;
  /** Returns the server's error for a field, or for anything inside it. */
  errorAt: (path: FieldPath) => string | undefined;
  /** Returns the errors that no `errorAt` call of this render has asked for. */
  otherErrors: () => FieldError[];
  /** Returns the properties that bind a `TextInput`, `Textarea` or `Select` to a string field. */
  text: (path: FieldPath) => { value: string; error?: string; onChange: (change: TextChange) => void };
  /** Returns the properties that bind a `MultiSelect` or `TagsInput` to a list of strings. */
  list: (path: FieldPath) => { value: string[]; error?: string; onChange: (values: string[]) => void };
  /** Returns the properties that bind a `Switch` or `Checkbox` to a boolean field. */
  flag: (path: FieldPath) => {
    checked: boolean;
    error?: string;
    onChange: (event: ChangeEvent<HTMLInputElement>) => void;
  };
  /** Saves the draft and returns the stored object. After a failure, it returns undefined and keeps the draft. */
  save: (options?: { overwrite?: boolean }) => Promise<T | undefined>;
  /** Discards the edit. */
  reset: () => void;
}

type TextChange = string | null | ChangeEvent<HTMLInputElement | HTMLTextAreaElement>;

function isWithin(field: string, path: string): boolean {
  return field === path || field.startsWith(`${path}.`) || field.startsWith(`${path}[`);
}

/** Returns an error's text for the field at `path`. The field shows the value, but not which of its parts is meant. */
function messageAt(path: string, { field, message }: FieldError): string {
  const text = message.replace(/^Invalid value: ("(?:[^"\\]|\\.)*": )?(?=.)/, '');
  const key = /^\[(\D[^\]]*)\]$/.exec(field.slice(path.length))?.[1];
  if (key) return `at ${key}: ${text}`;
  return field === path ? text : message;
}

function bindings<T extends KubeObject>(draft: T, set: Editor<T>['set'], error: ApiError | undefined) {
  const shown = new Set<FieldError>();
  const errorAt = (path: FieldPath) => {
    const causes = error?.causes.filter(({ field }) => isWithin(field, formatPath(path))) ?? [];
    for (const cause of causes) shown.add(cause);
    const messages = causes.map((cause) => messageAt(formatPath(path), cause));
    return causes.length > 0 ? sentence(messages.join('; ')) : undefined;
  };

  const result: Pick<Editor<T>, 'errorAt' | 'otherErrors' | 'text' | 'list' | 'flag'> = {
    errorAt,
    otherErrors: () => error?.causes.filter((cause) => !shown.has(cause)) ?? [],
    text: (path) => ({
      value: String(getIn(draft, path) ?? ''),
      error: errorAt(path),
      onChange: (change) => {
        const value = typeof change === 'string' ? change : (change?.currentTarget.value ?? '');
        set(path, value || (path === 'metadata.name' ? '' : undefined));
      },
    }),
    list: (path) => {
      const value = getIn(draft, path);
      const onChange = (values: string[]) => set(path, values.length > 0 ? values : undefined);
      return { value: Array.isArray(value) ? value.map(String) : [], error: errorAt(path), onChange };
    },
    flag: (path) => ({
      checked: getIn(draft, path) === true,
      error: errorAt(path),
      onChange: (event) => set(path, event.currentTarget.checked || undefined),
    }),
  };
  return result;
}

/** Reports a name that is taken at the name field. */
function withNameError(error: ApiError, isNew: boolean): ApiError {
  const taken = isNew && error.code === 409 && error.message.includes('already exists');
  return taken ? new ApiError(409, error.message, [{ field: 'metadata.name', message: 'this name is taken' }]) : error;
}

/**
 * Returns the state of a form for `object`, which is created if it has no UID. Pass the live object: the form follows
 * it until the user changes something, and saves only what the user has changed.
 */
export function useEditor<T extends KubeObject>(resource: Resource<T>, object: T): Editor<T> {
  const [edit, setEdit] = useState<{ base: T; draft: T }>();
  const [saved, setSaved] = useState<{ replaces: T; result: T }>();
  const [error, setError] = useState<ApiError>();
  const [saving, setSaving] = useState(false);

  const isNew = !object.metadata.uid;
  // Until the watch delivers the saved object, the form shows the response instead of the old values.
  const isAhead = !isNew && saved?.replaces.metadata.resourceVersion === object.metadata.resourceVersion;
  const current = saved && isAhead ? saved.result : object;
  const base = edit?.base ?? { apiVersion: resource.apiVersion, kind: resource.kind, ...current };
  const original = toManifest(base);
  const draft = edit?.draft ?? original;

  const setDraft: Editor<T>['setDraft'] = (next) =>
    setEdit((previous) => ({
      base: previous?.base ?? base,
      draft: typeof next === 'function' ? next(previous?.draft ?? original) : next,
    }));
  const set = (path: FieldPath, value: unknown) => setDraft((previous) => setIn(previous, path, value));
  const reset = () => {
    setEdit(undefined);
    setError(undefined);
  };

  const save: Editor<T>['save'] = async (options) => {
    setSaving(true);
    try {
      const result = await (isNew ? create(resource, draft) : saveEdit(resource, base, draft, options));
      setSaved({ replaces: object, result });
      setError(undefined);

      // Whatever the user typed while the request was under way remains as a new edit.
      setEdit((latest) => {
        if (isNew || !latest || latest.draft === draft) return undefined;
        return { base: result, draft: applyPatch(toManifest(result), mergePatch(draft, latest.draft)) };
      });
      return result;
    } catch (thrown) {
      setError(withNameError(ApiError.from(thrown), isNew));
      return undefined;
    } finally {
      setSaving(false);
    }
  };

  const { namespace, name } = object.metadata;
  const requires = isNew ? { verb: 'create', resource, namespace } : { verb: 'patch', resource, namespace, name };
  const dirty = edit !== undefined && !isEqual(original, draft);
  return {
    isNew,
    draft,
    original,
    dirty,
    saving,
    requires,
    error,
    setDraft,
    set,
    save,
    reset,
    ...bindings(draft, set, error),
  };
}
