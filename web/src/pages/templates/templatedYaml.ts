/**
 * Reads and changes single settings of a YAML text that contains Go template actions.
 *
 * Such a text is not YAML until it is rendered. The actions are therefore masked with filler of the same length, the
 * result is parsed, and the positions of its nodes are used to edit the original text. Everything else in the text,
 * including comments, stays as it was written.
 */
import { isMap, isScalar, isSeq, parseDocument, type ParsedNode, type YAMLMap, type YAMLSeq } from 'yaml';
import { toYaml } from '@/lib/yaml';

/** A setting's text, which is empty if it is absent, or the reason why only the YAML editor can change it. */
export type Setting = { text: string; locked?: undefined } | { text?: undefined; locked: string };

/** The keys of maps and the positions in lists that lead to a setting. */
export type Path = readonly (string | number)[];
export type Scalar = string | number | boolean;

/** An entry of a map, or an item of a list, which is its own key. */
type Entry = { key: ParsedNode; value: ParsedNode | null };
type Span = [start: number, end: number];

interface Masked {
  text: string;
  /** Actions that have their lines to themselves. */
  directives: Span[];
  /** Outermost blocks, from `if`, `range`, `with`, `define` or `block` to `end`. */
  blocks: Span[];
}

/** The entries along a path, as far as they exist, each with the map or list that holds it. */
interface Route {
  masked: Masked;
  steps: { map: YAMLMap.Parsed | YAMLSeq.Parsed; entry: Entry }[];
  /** The map in which the path ends, if it ends early and the last entry is not empty. */
  rest?: YAMLMap.Parsed;
  /** The value at the end of the path, if it exists. */
  node?: ParsedNode | null;
}

const ACTION = /\{\{-?\s*\/\*[^]*?\*\/\s*-?\}\}|\{\{(?:"(?:[^"\\\n]|\\.)*"|`[^`]*`|[^"`{}])*\}\}/g;
const CONDITIONAL = 'A condition or loop sets this.';
const MISSING = 'The list has no such item.';
const COMPUTED = 'An expression or a YAML alias sets this.';

function mask(source: string): Masked {
  const result: Masked = { text: '', directives: [], blocks: [] };
  let depth = 0;
  for (const match of source.matchAll(ACTION)) {
    const keyword = /^\{\{-?\s*(\w+)/.exec(match[0])?.[1] ?? '';
    if (['if', 'range', 'with', 'define', 'block'].includes(keyword)) {
      // Only outermost blocks are recorded. One that is never closed extends to the end of the text.
      if (depth === 0) result.blocks.push([match.index, source.length]);
      depth++;
    } else if (keyword === 'end' && depth > 0) {
      depth--;
      const open = result.blocks.at(-1);
      if (depth === 0 && open) open[1] = match.index + match[0].length;
    }
  }

  const filled = source.replace(ACTION, (action) => '\u0001'.repeat(action.length));
  const lines = filled.split('\n');
  let offset = 0;
  const masked = lines.map((line) => {
    const isDirective = line.includes('\u0001') && /^\s*(#.*)?$/.test(line.replaceAll('\u0001', ''));
    if (isDirective) result.directives.push([offset, offset + line.length]);
    offset += line.length + 1;
    return isDirective ? '#'.repeat(line.length) : line.replaceAll('\u0001', 'x');
  });
  return { ...result, text: masked.join('\n') };
}

const isEmpty = (node: ParsedNode | null) => node === null || (isScalar(node) && node.value === null);
const lineStart = (text: string, at: number) => (at === 0 ? 0 : text.lastIndexOf('\n', at - 1) + 1);
const splice = (text: string, [start, end]: Span, insert: string) => text.slice(0, start) + insert + text.slice(end);

/** Returns the position after the line in which the character before `at` lies. */
function lineEnd(text: string, at: number): number {
  const newline = text.indexOf('\n', at - 1);
  return newline < 0 ? text.length : newline + 1;
}

function entries(node: YAMLMap.Parsed | YAMLSeq.Parsed): Entry[] {
  return isMap(node) ? node.items : node.items.map((item) => ({ key: item, value: item }));
}

/** Returns the position after an entry's last character, not counting comments. */
function entryEnd({ key, value }: Entry): number {
  const last = (isMap(value) || isSeq(value)) && !value.flow ? entries(value).at(-1) : undefined;
  if (last) return entryEnd(last);
  return value && value.range[1] > value.range[0] ? value.range[1] : key.range[1] + 1;
}

function parse(source: string) {
  const masked = mask(source);
  return { source, masked, document: parseDocument(masked.text, { uniqueKeys: false }) };
}

/** The text that was parsed last. Every field of a form reads the same one. */
let parsed = parse('');

/** Returns the route to a value of the kind that `accepts` selects, or why there is none. */
function follow(source: string, path: Path, accepts: (node: ParsedNode) => boolean = isScalar): Route | string {
  if (parsed.source !== source) parsed = parse(source);
  const { masked, document } = parsed;
  if (document.errors.length > 0 || masked.text.includes('{{')) return 'The text is not valid YAML before rendering.';

  const steps: Route['steps'] = [];
  let node: ParsedNode | null = document.contents;
  for (const name of path) {
    if (isEmpty(node)) break;
    if (!(isMap(node) || isSeq(node)) || isSeq(node) !== (typeof name === 'number')) return COMPUTED;
    const [entry, duplicate]: Entry[] = entries(node).filter(({ key }, index) =>
      typeof name === 'number' ? index === name : isScalar(key) && key.value === name,
    );
    if (!entry) return isMap(node) ? { masked, steps, rest: node } : MISSING;

    const at = entry.key.range[0];
    if (duplicate || masked.blocks.some(([start, end]) => start <= at && at < end)) return CONDITIONAL;
    steps.push({ map: node, entry });
    node = entry.value;
  }

  const last = steps.at(-1)?.entry;
  if (last && isEmpty(node)) {
    // The content of an empty entry may come from an action on the next line.
    const next = lineEnd(source, entryEnd(last));
    if (masked.directives.some(([start]) => start === next)) return COMPUTED;
  }

  if (steps.length < path.length) return { masked, steps };
  return node === null || isEmpty(node) || accepts(node) ? { masked, steps, node } : COMPUTED;
}

/** Returns the setting at `path`. One that contains actions is returned as it is written. */
export function readSetting(source: string, path: Path): Setting {
  const route = follow(source, path);
  if (typeof route === 'string') return { locked: route };
  const value = route.node;
  if (!isScalar(value) || value.value === null) return { text: '' };
  const written = source.slice(value.range[0], value.range[1]);
  if (written.includes('\n')) return { locked: 'The value has several lines.' };
  return { text: written.includes('{{') ? written : value.source };
}

function format(value: Scalar | object, isFlow: boolean): string {
  if (typeof value === 'string' && value.includes('{{')) return value;
  return isFlow ? JSON.stringify(value) : toYaml(value).trimEnd();
}

function indented(text: string, indent: number): string {
  return `${text.replaceAll(/^/gm, ' '.repeat(indent))}\n`;
}

function blockLines(path: Path, value: Scalar | object, indent: number): string {
  const keys = path.map((name, level) => `${' '.repeat(indent + 2 * level)}${name}:`).join('\n');
  const text = format(value, false);
  return typeof value === 'object' ? `${keys}\n${indented(text, indent + 2 * path.length)}` : `${keys} ${text}\n`;
}

const column = (source: string, at: number) => at - lineStart(source, at);
const hasDirective = ({ directives }: Masked, [from, to]: Span) => directives.some(([at]) => from < at && at < to);

function insertLines(source: string, at: number, lines: string): string {
  return splice(source, [at, at], at > 0 && source[at - 1] !== '\n' ? `\n${lines}` : lines);
}

function insert(source: string, route: Route, path: Path, value: Scalar | object): string {
  const { steps, rest, masked } = route;
  const missing = path.slice(steps.length);
  const parent = steps.at(-1);
  // Only `appendItem` adds to a list.
  if (missing.some((name) => typeof name === 'number') || (isSeq(parent?.map) && !rest)) return source;

  const flow = `${missing.join(': {')}: ${format(value, true)}${'}'.repeat(missing.length - 1)}`;
  if (rest?.flow) {
    const at = rest.range[0] + 1;
    return splice(source, [at, at], rest.items.length > 0 ? `${flow}, ` : flow);
  }

  if (!parent) {
    // An action that ends in `-}}` would join the new line to the one before it.
    return insertLines(source, /-\}\}\s*$/.test(source) ? 0 : source.length, blockLines(missing, value, 0));
  }

  const { key } = parent.entry;
  const last = rest?.items.at(-1);
  if (!last) {
    const end = entryEnd(parent.entry);
    if (parent.map.flow) return splice(source, [key.range[1], end], `: {${flow}}`);
    const bare = splice(source, [key.range[1], end], ':');
    return insertLines(bare, lineEnd(bare, key.range[1]), blockLines(missing, value, column(source, key.range[0]) + 2));
  }

  // The last entry may be inside a block that the parent is not in.
  const isPlain = !hasDirective(masked, [key.range[0], entryEnd(last)]);
  const opening = isSeq(parent.map) ? entryEnd(rest?.items[0] ?? last) : key.range[1];
  const at = lineEnd(source, isPlain ? entryEnd(last) : opening);
  return insertLines(source, at, blockLines(missing, value, column(source, last.key.range[0])));
}

/** Removes the last entry of `route`, and the parents that would be left empty. Their comments stay. */
function remove(source: string, { steps, masked }: Route): string {
  const leaf = steps.at(-1);
  if (!leaf) return source;

  const end = entryEnd(leaf.entry);
  let top = leaf;
  for (const parent of steps.slice(0, -1).toReversed()) {
    const from = parent.entry.key.range[0];
    const to = lineEnd(source, end);
    const isInterrupted = masked.directives.some(([start]) => from < start && start <= to);
    if (isSeq(parent.map) || top.map.items.length > 1 || isInterrupted) break;
    top = parent;
  }

  const start = top.entry.key.range[0];
  const stop = entryEnd(top.entry);
  if (top.map.flow) return source.slice(0, start) + source.slice(stop).replace(/^\s*,\s*/, '');

  const firstLineStart = lineStart(source, start);
  const lastLineEnd = lineEnd(source, stop);
  if (source.slice(firstLineStart, start).trim() === '-') {
    // The first key of an item shares its line with the dash.
    const after = source.slice(stop);
    return source.slice(0, start) + (top.map.items.length > 1 ? after.replace(/^\s+(?=[\w"'])/, '') : `{}${after}`);
  }

  const outside = source.slice(firstLineStart, leaf.entry.key.range[0]) + source.slice(end, lastLineEnd);
  const comments = [...outside.matchAll(/(?:^|\s)(#.*)/g)].map((match) => match[1]);
  const indentation = ' '.repeat(start - firstLineStart);
  const commentLines = comments.map((comment) => `${indentation}${comment}\n`).join('');
  return splice(source, [firstLineStart, lastLineEnd], commentLines);
}

/**
 * Returns `source` with the setting at `path` replaced, or removed if `value` is empty and the setting is not
 * `required`. Returns undefined if the setting is locked, or if it would not read back as `value`, as with an action
 * that is not closed.
 */
export function writeSetting(source: string, path: Path, value: Scalar, required = false): string | undefined {
  const route = follow(source, path);
  if (typeof route === 'string') return undefined;

  const step = route.steps[path.length - 1];
  let result: string;
  if (value === '' && !required) {
    result = step ? remove(source, route) : source;
  } else if (step) {
    const { key, value: old } = step.entry;
    const text = format(value, step.map.flow === true);
    if (old && !isEmpty(old)) result = splice(source, [old.range[0], old.range[1]], text);
    else result = splice(source, [key.range[1], entryEnd(step.entry)], `: ${text}`);
  } else {
    result = insert(source, route, path, value);
  }

  const after = readSetting(result, path);
  return value === '' || after.text === String(value) ? result : undefined;
}

/** Returns the number of items that are written in the list at `path`, or why only the YAML editor can change it. */
export function readList(source: string, path: Path): { length: number; locked?: string } {
  const route = follow(source, path, isSeq);
  if (typeof route === 'string') return { length: 0, locked: route };
  return { length: isSeq(route.node) ? route.node.items.length : 0 };
}

/** Returns the position of the dash of a list's item. */
function dash({ text }: Masked, item: ParsedNode): number {
  // Comments may lie between the two.
  let at = text.lastIndexOf('-', item.range[0] - 1);
  while (at > 0 && text.slice(lineStart(text, at), at).trim() !== '') at = text.lastIndexOf('-', at - 1);
  return at;
}

function append(source: string, route: Route, path: Path, item: string | object): string {
  const { masked, node } = route;
  const step = route.steps[path.length - 1];
  if (!step) return insert(source, route, path, [item]);

  const { key } = step.entry;
  const last = isSeq(node) ? entries(node).at(-1) : undefined;
  if (!last) {
    const old: Span = [key.range[1], entryEnd(step.entry)];
    if (step.map.flow) return splice(source, old, `: ${format([item], true)}`);
    const bare = splice(source, old, ':');
    const lines = indented(format([item], false), column(source, key.range[0]) + 2);
    return insertLines(bare, lineEnd(bare, key.range[1]), lines);
  }

  const end = entryEnd(last);
  if (isSeq(node) && node.flow) return splice(source, [end, end], `, ${JSON.stringify(item)}`);

  // The last item may be inside a block, or an action on the next line may continue it.
  const isPlain = !hasDirective(masked, [key.range[0], lineEnd(source, end) + 1]);
  const lines = indented(format([item], false), column(source, dash(masked, last.key)));
  return insertLines(source, lineEnd(source, isPlain ? end : key.range[1]), lines);
}

/** Returns `source` with another item in the list at `path`, or undefined if the list is locked. */
export function appendItem(source: string, path: Path, item: string | object): string | undefined {
  const route = follow(source, path, isSeq);
  if (typeof route === 'string') return undefined;
  const expected = readList(source, path).length + 1;
  const result = append(source, route, path, item);
  return readList(result, path).length === expected ? result : undefined;
}

/** Returns `source` without an item of the list at `path`, or undefined if an action could depend on the item. */
export function removeItem(source: string, path: Path, index: number): string | undefined {
  const list = follow(source, path, isSeq);
  const route = follow(source, [...path, index], () => true);
  if (typeof list === 'string' || typeof route === 'string') return undefined;
  const { map, entry } = route.steps[path.length] ?? {};
  if (!map || !entry) return undefined;

  const start = map.flow ? entry.key.range[0] : dash(route.masked, entry.key);
  const end = entryEnd(entry);
  const next = lineEnd(source, end);
  if (hasDirective(route.masked, [start, next + 1])) return undefined;

  const listStart = list.steps.at(-1)?.entry.key.range[0] ?? 0;
  let result: string;
  if (map.items.length === 1 && !hasDirective(route.masked, [listStart, next])) {
    result = remove(source, list);
  } else if (map.flow) {
    const before = source.slice(0, start);
    const after = source.slice(end);
    result = /^\s*,/.test(after) ? before + after.replace(/^\s*,\s*/, '') : before.trimEnd().replace(/,$/, '') + after;
  } else {
    result = splice(source, [lineStart(source, start), next], '');
  }

  const after = readList(result, path);
  return !after.locked && after.length === map.items.length - 1 ? result : undefined;
}
