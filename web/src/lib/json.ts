/** A field path, either as the server writes it (`spec.members[0].name`) or as segments, which may contain dots. */
export type FieldPath = string | readonly (string | number)[];

type JsonObject = Record<string, unknown>;

export function isObject(value: unknown): value is JsonObject {
  return typeof value === 'object' && value !== null && !Array.isArray(value);
}

function segments(path: FieldPath): readonly (string | number)[] {
  if (typeof path !== 'string') return path;
  return [...path.matchAll(/\[(\d+)\]|[^.[\]]+/g)].map((match) => (match[1] ? Number(match[1]) : match[0]));
}

/** Formats a path as the server does in validation errors. */
export function formatPath(path: FieldPath): string {
  if (typeof path === 'string') return path;
  const part = (key: string | number) => (typeof key === 'number' || /[./]/.test(key) ? `[${key}]` : `.${key}`);
  return path.map(part).join('').replace(/^\./, '');
}

function child(value: unknown, key: string | number): unknown {
  return typeof value === 'object' && value !== null && Object.hasOwn(value, key)
    ? (value as JsonObject)[key]
    : undefined;
}

export function getIn(value: unknown, path: FieldPath): unknown {
  return segments(path).reduce(child, value);
}

/** Returns a copy of `target` with the field set. `undefined` removes the field, and objects that become empty. */
export function setIn<T>(target: T, path: FieldPath, value: unknown): T {
  const [key, ...rest] = segments(path);
  if (key === undefined) return value as T;

  let next = setIn(child(target, key), rest, value);
  if (typeof key === 'number') {
    const list: unknown[] = Array.isArray(target) ? target : [];
    return (next === undefined ? list.toSpliced(key, 1) : list.toSpliced(key, 1, next)) as T;
  }

  if (value === undefined && isObject(next) && Object.keys(next).length === 0) next = undefined;
  const copy = { ...(isObject(target) ? target : {}), [key]: next };
  if (next === undefined) delete copy[key];
  return copy as T;
}

function keysOf(a: JsonObject, b: JsonObject): string[] {
  return [...new Set([...Object.keys(a), ...Object.keys(b)])];
}

function isKeyedMap(key: string | undefined): boolean {
  return key === 'labels' || key === 'annotations';
}

/** Compares JSON values, ignoring the order of keys. */
export function isEqual(a: unknown, b: unknown): boolean {
  if (Array.isArray(a) && Array.isArray(b)) return a.length === b.length && a.every((item, i) => isEqual(item, b[i]));
  if (isObject(a) && isObject(b)) return keysOf(a, b).every((key) => isEqual(child(a, key), child(b, key)));
  return a === b;
}

/**
 * Returns the JSON Merge Patch (RFC 7386) that turns `from` into `to`. A removed map is patched key by key, so that
 * keys which someone else has added meanwhile remain.
 */
export function mergePatch(from: unknown, to: unknown, key = ''): unknown {
  const target = to === undefined && isKeyedMap(key) ? {} : to;
  if (!isObject(from) || !isObject(target)) return target ?? null;
  const changed = keysOf(from, target).filter((name) => !isEqual(child(from, name), child(target, name)));
  return Object.fromEntries(changed.map((name) => [name, mergePatch(child(from, name), child(target, name), name)]));
}

/** Applies a JSON Merge Patch. */
export function applyPatch<T>(target: T, patch: unknown): T {
  if (!isObject(patch)) return patch as T;
  const entries = new Map(Object.entries(isObject(target) ? target : {}));
  for (const [key, value] of Object.entries(patch)) {
    if (value === null) entries.delete(key);
    else entries.set(key, applyPatch(entries.get(key), value));
  }
  return Object.fromEntries(entries) as T;
}

/** Returns the fields that both `mine` and `theirs` changed from `base`, to different values. */
export function conflictingFields(base: unknown, mine: unknown, theirs: unknown, path: string[] = []): string[] {
  if (isEqual(base, mine) || isEqual(base, theirs) || isEqual(mine, theirs)) return [];
  // Removing the last label or annotation removes the map, which does not conflict with changes to other keys.
  const [a, b] = [mine, theirs].map((value) => (value === undefined && isKeyedMap(path.at(-1)) ? {} : value));
  if (!isObject(a) || !isObject(b)) return [formatPath(path)];
  return keysOf(a, b).flatMap((key) =>
    conflictingFields(child(base, key), child(mine, key), child(theirs, key), [...path, key]),
  );
}

/** Returns the value of an integer field for a text. Anything but digits stays a text, which the server rejects. */
export function toCount(text: string): number | string | undefined {
  return /^\d+$/.test(text) ? Number(text) : text || undefined;
}
