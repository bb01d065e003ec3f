/**
 * Reads and changes single settings of a YAML text that contains Go template actions.
 *
 * Such a text is not YAML until it is rendered. The actions are therefore masked with filler of the same length, the
 * result is parsed, and the positions of its nodes are used to edit the original text. Everything else in the text,
 * including comments, stays as it was written.
 */
import { isMap, isScalar, parseDocument, stringify, type Pair, type ParsedNode, type YAMLMap } from 'yaml';

/** A setting's text, which is empty if it is absent, or the reason why only the YAML editor can change it. */
export type Setting = { text: string; locked?: undefined } | { text?: undefined; locked: string };

type Entry = Pair<ParsedNode, ParsedNode | null>;
type Span = [start: number, end: number];

interface Masked {
  text: string;
  /** Actions that have their lines to themselves. */
  directives: Span[];
  /** Outermost blocks, from `if`, `range`, `with`, `define` or `block` to `end`. */
  blocks: Span[];
}

/** The entries along a path, as far as they exist, each with the map that holds it. */
interface Route {
  masked: Masked;
  steps: { map: YAMLMap.Parsed; entry: Entry }[];
  /** The map in which the path ends, if it ends early and the last entry is not empty. */
  rest?: YAMLMap.Parsed;
}

const ACTION = /\{\{-?\s*\/\*[^]*?\*\/\s*-?\}\}|\{\{(?:"(?:[^"\\\n]|\\.)*"|`[^`]*`|[^"`{}])*\}\}/g;
const CONDITIONAL = 'A condition or loop sets this.';
const COMPUTED = 'An expression or a YAML alias sets this.';

function mask(source: string): Masked {
  const result: Masked = { text: '', directives: [], blocks: [] };
  let depth = 0;
  for (const match of source.matchAll(ACTION)) {
    const keyword = /^\{\{-?\s*(\w+)/.exec(match[0])?.[1] ?? '';
    if (['if', 'range', 'with', 'define', 'block'].includes(keyword) && depth++ === 0) {
      result.blocks.push([match.index, source.length]);
    }
    const open = result.blocks.at(-1);
    if (keyword === 'end' && depth > 0 && --depth === 0 && open) open[1] = match.index + match[0].length;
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

/** Returns the position after an entry's last character, not counting comments. */
function entryEnd({ key, value }: Entry): number {
  const last = isMap(value) && !value.flow ? value.items.at(-1) : undefined;
  if (last) return entryEnd(last);
  return value && value.range[1] > value.range[0] ? value.range[1] : key.range[1] + 1;
}

function follow(source: string, path: readonly string[]): Route | string {
  const masked = mask(source);
  const document = parseDocument(masked.text, { uniqueKeys: false });
  if (document.errors.length > 0 || masked.text.includes('{{')) return 'The text is not valid YAML before rendering.';
  const steps: Route['steps'] = [];
  let node = document.contents;
  for (const name of path) {
    if (isEmpty(node)) break;
    if (!isMap(node)) return COMPUTED;
    const [entry, duplicate] = node.items.filter(({ key }) => isScalar(key) && key.value === name);
    if (!entry) return { masked, steps, rest: node };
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
  return steps.length === path.length && node !== null && !isScalar(node) ? COMPUTED : { masked, steps };
}

/** Returns the setting at `path`. One that contains actions is returned as it is written. */
export function readSetting(source: string, path: readonly string[]): Setting {
  const route = follow(source, path);
  if (typeof route === 'string') return { locked: route };
  const value = route.steps[path.length - 1]?.entry.value;
  if (!isScalar(value) || value.value === null) return { text: '' };
  const written = source.slice(value.range[0], value.range[1]);
  if (written.includes('\n')) return { locked: 'The value has several lines.' };
  return { text: written.includes('{{') ? written : value.source };
}

function format(value: string | boolean, isFlow: boolean): string {
  if (typeof value === 'boolean' || value.includes('{{')) return String(value);
  return isFlow ? JSON.stringify(value) : stringify(value, { lineWidth: 0 }).trimEnd();
}

function blockLines(path: readonly string[], value: string | boolean, indent: number): string {
  const lines = path.map((name, level) => `${' '.repeat(indent + 2 * level)}${name}:`);
  return `${lines.join('\n')} ${format(value, false)}\n`;
}

function insertLines(source: string, at: number, lines: string): string {
  return splice(source, [at, at], at > 0 && source[at - 1] !== '\n' ? `\n${lines}` : lines);
}

function insert(source: string, route: Route, path: readonly string[], value: string | boolean): string {
  const { steps, rest, masked } = route;
  const missing = path.slice(steps.length);
  const parent = steps.at(-1);
  const column = (entry: Entry) => entry.key.range[0] - lineStart(source, entry.key.range[0]);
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
    return insertLines(bare, lineEnd(bare, key.range[1]), blockLines(missing, value, column(parent.entry) + 2));
  }
  // The last entry may be inside a block that the parent is not in.
  const isPlain = !masked.directives.some(([start]) => key.range[0] < start && start < entryEnd(last));
  const at = lineEnd(source, isPlain ? entryEnd(last) : key.range[1]);
  return insertLines(source, at, blockLines(missing, value, column(last)));
}

/** Removes the last entry of `route`, and the parents that would be left empty. Their comments stay. */
function remove(source: string, { steps, masked }: Route): string {
  const leaf = steps.at(-1);
  if (!leaf) return source;
  const end = entryEnd(leaf.entry);
  let top = leaf;
  for (const parent of steps.slice(0, -1).toReversed()) {
    const [from, to] = [parent.entry.key.range[0], lineEnd(source, end)];
    if (top.map.items.length > 1 || masked.directives.some(([start]) => from < start && start <= to)) break;
    top = parent;
  }
  const [start, stop] = [top.entry.key.range[0], entryEnd(top.entry)];
  if (top.map.flow) return source.slice(0, start) + source.slice(stop).replace(/^\s*,\s*/, '');
  const lines: Span = [lineStart(source, start), lineEnd(source, stop)];
  const outside = source.slice(lines[0], leaf.entry.key.range[0]) + source.slice(end, lines[1]);
  const comments = [...outside.matchAll(/(?:^|\s)(#.*)/g)].map((match) => match[1]);
  return splice(source, lines, comments.map((comment) => `${' '.repeat(start - lines[0])}${comment}\n`).join(''));
}

/**
 * Returns `source` with the setting at `path` replaced, or removed if `value` is empty. Returns undefined if the
 * setting is locked, or if it would not read back as `value`, as with an action that is not closed.
 */
export function writeSetting(source: string, path: readonly string[], value: string | boolean): string | undefined {
  const route = follow(source, path);
  if (typeof route === 'string') return undefined;
  const step = route.steps[path.length - 1];
  let result: string;
  if (value === '') {
    result = step ? remove(source, route) : source;
  } else if (step) {
    const { key, value: old } = step.entry;
    const text = format(value, step.map.flow === true);
    result =
      old && !isEmpty(old)
        ? splice(source, [old.range[0], old.range[1]], text)
        : splice(source, [key.range[1], entryEnd(step.entry)], `: ${text}`);
  } else {
    result = insert(source, route, path, value);
  }
  const after = readSetting(result, path);
  return value === '' || after.text === String(value) ? result : undefined;
}
