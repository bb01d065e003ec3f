/**
 * Readers for JSON from a tenant cluster. Its administrator controls every byte, so no shape is assumed and every
 * result is bounded.
 */

import { isObject } from '@/lib/json';

/** Maximum length of a text, in characters. Longer ones are cut. */
export const MAX_TEXT = 2000;
/** Maximum number of elements read from a list or map inside an object. */
export const MAX_ELEMENTS = 200;

/** Returns the value at a path of member names, or `undefined`. */
export function at(value: unknown, ...path: string[]): unknown {
  return path.reduce((node, name) => (isObject(node) && Object.hasOwn(node, name) ? node[name] : undefined), value);
}

/** Returns the scalar at `path` as text, or the empty string. */
export function text(value: unknown, ...path: string[]): string {
  const found = at(value, ...path);
  if (typeof found === 'number' || typeof found === 'boolean') return String(found);
  if (typeof found !== 'string') return '';
  return found.length > MAX_TEXT ? `${found.slice(0, MAX_TEXT)}…` : found;
}

/** Returns the number at `path`, or 0. */
export function count(value: unknown, ...path: string[]): number {
  const found = at(value, ...path);
  return typeof found === 'number' && Number.isFinite(found) ? found : 0;
}

/** Returns the first elements of the list at `path`. */
export function list(value: unknown, ...path: string[]): unknown[] {
  const found = at(value, ...path);
  return Array.isArray(found) ? found.slice(0, MAX_ELEMENTS) : [];
}

/** Returns the first members of the map at `path`, as text. */
export function pairs(value: unknown, ...path: string[]): [string, string][] {
  const found = at(value, ...path);
  if (!isObject(found)) return [];
  return Object.keys(found)
    .slice(0, MAX_ELEMENTS)
    .map((name) => [text(name), text(found, name)]);
}

/** Returns the timestamp at `path` in RFC 3339 form, or the empty string if it is not a time. */
export function timestamp(value: unknown, ...path: string[]): string {
  const found = text(value, ...path);
  return /^\d{4}-\d\d-\d\dT/.test(found) && !Number.isNaN(Date.parse(found)) ? found : '';
}
