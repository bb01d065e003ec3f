/** Changes to a `vcluster.yaml` that take several steps. Each returns undefined if a part of it is locked. */

import { appendItem, readList, readSetting, removeItem, writeSetting, type Path } from '../templates/templatedYaml';

export const PRIVATE_NODES = ['privateNodes', 'enabled'];
export const AUTO_NODES = ['privateNodes', 'autoNodes'];
export const POOL_TYPES = ['dynamic', 'static'] as const;
export type PoolType = (typeof POOL_TYPES)[number];

/** Most items of one list that a form shows. A tenant cluster has at most as many pools. */
const MAX_ITEMS = 32;

/** The texts of a list, or the reason why only the YAML editor can change them. */
export interface Texts {
  texts: string[];
  locked?: string;
}

/** Returns the paths of the first items of a list. */
export function itemPaths(source: string, path: Path): Path[] {
  return Array.from({ length: Math.min(readList(source, path).length, MAX_ITEMS) }, (_, index) => [...path, index]);
}

export function removeAt(source: string, path: Path): string | undefined {
  return removeItem(source, path.slice(0, -1), Number(path.at(-1)));
}

export function readTexts(source: string, path: Path): Texts {
  const { length, locked } = readList(source, path);
  const items = itemPaths(source, path).map((item) => readSetting(source, item));
  return {
    texts: items.flatMap(({ text }) => text ?? []),
    locked: locked ?? (length > MAX_ITEMS ? 'The list is too long.' : items.find((item) => item.locked)?.locked),
  };
}

/** Makes a list hold `texts`. The items that stay keep their comments. */
export function writeTexts(source: string, path: Path, texts: string[]): string | undefined {
  const old = readTexts(source, path);
  let result = old.locked ? undefined : source;
  for (const [index, text] of [...old.texts.entries()].toReversed()) {
    if (result !== undefined && !texts.includes(text)) result = removeItem(result, path, index);
  }
  for (const text of texts.filter((each) => !old.texts.includes(each))) {
    if (result !== undefined) result = appendItem(result, path, text);
  }
  return result;
}

/** Returns the path of the requirement with which a pool allows some values of a property. */
function findRequirement(source: string, pool: Path, property: string): Path | undefined {
  const read = (item: Path, field: string) => readSetting(source, [...item, field]).text;
  return itemPaths(source, [...pool, 'nodeTypeSelector']).find(
    (item) => read(item, 'property') === property && ['', 'In'].includes(read(item, 'operator') ?? '?'),
  );
}

/** Returns the values of a property that a pool allows. None means any. */
export function readAllowed(source: string, pool: Path, property: string): Texts {
  const item = findRequirement(source, pool, property);
  if (!item) return { texts: [], locked: readList(source, [...pool, 'nodeTypeSelector']).locked };
  const one = readSetting(source, [...item, 'value']);
  const many = readTexts(source, [...item, 'values']);
  return { texts: one.text ? [one.text, ...many.texts] : many.texts, locked: one.locked ?? many.locked };
}

export function writeAllowed(source: string, pool: Path, property: string, values: string[]): string | undefined {
  const item = findRequirement(source, pool, property);
  if (!item)
    return values.length > 0 ? appendItem(source, [...pool, 'nodeTypeSelector'], { property, values }) : source;
  if (values.length === 0) return removeAt(source, item);
  const listed = writeTexts(source, [...item, 'values'], values);
  return listed && writeSetting(listed, [...item, 'value'], '');
}

/** Returns the number of a pool's requirements that are not about the allowed values of one of `properties`. */
export function otherRequirements(source: string, pool: Path, properties: string[]): number {
  const shown = properties.filter((property) => findRequirement(source, pool, property));
  return readList(source, [...pool, 'nodeTypeSelector']).length - shown.length;
}

/** Returns the paths of all pools. */
export function poolPaths(source: string): Path[] {
  const ofEntry = (entry: Path) => POOL_TYPES.flatMap((type) => itemPaths(source, [...entry, type]));
  return itemPaths(source, AUTO_NODES).flatMap(ofEntry).slice(0, MAX_ITEMS);
}

/** Adds a pool with an unused name to the entry of its provider, and turns private nodes on. */
export function addPool(source: string, provider: string, type: PoolType): string | undefined {
  const taken = poolPaths(source).map((pool) => readSetting(source, [...pool, 'name']).text);
  let name = 'workers';
  for (let number = 2; taken.includes(name); number++) name = `workers-${number}`;
  const pool = type === 'static' ? { name, quantity: 1 } : { name };

  // An expression or a condition that sets the switch stays.
  const { text } = readSetting(source, PRIVATE_NODES);
  const isOff = text === '' || text === 'false';
  const enabled = isOff ? writeSetting(source, PRIVATE_NODES, true) : source;
  if (enabled === undefined) return undefined;

  const entry = itemPaths(enabled, AUTO_NODES).find(
    (item) => readSetting(enabled, [...item, 'provider']).text === provider,
  );
  if (entry) return appendItem(enabled, [...entry, type], pool);
  return appendItem(enabled, AUTO_NODES, { provider, [type]: [pool] });
}

/** Removes a pool, and the entry of its provider if that has no other pool. */
export function removePool(source: string, pool: Path): string | undefined {
  const result = removeAt(source, pool);
  const entry = pool.slice(0, -2);
  if (result === undefined) return undefined;
  const lists = POOL_TYPES.map((type) => readList(result, [...entry, type]));
  return lists.some(({ length, locked }) => length > 0 || locked) ? result : (removeAt(result, entry) ?? result);
}
