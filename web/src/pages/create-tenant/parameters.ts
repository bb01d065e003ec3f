import { isAlias, isMap, isScalar, parseDocument, type Document } from 'yaml';
import type { Template } from '@/api/resources';
import { setIn } from '@/lib/json';
import { toYaml } from '@/lib/yaml';

export type Parameter = NonNullable<NonNullable<Template['spec']>['parameters']>[number];

/** Most values that are read. Aliases can make a short document very large. */
const MAX_VALUES = 1000;

/** Returns the path of a parameter's value in the server's field errors. */
export function parameterField(variable: string): string {
  return `spec.parameters[${variable}]`;
}

function collect(document: Document, root: unknown): Map<string, string> | undefined {
  const values = new Map<string, string>();
  const queue: [path: string, node: unknown][] = [['', root]];
  for (const [path, entry] of queue) {
    const node = isAlias(entry) ? entry.resolve(document) : entry;
    if (isMap(node)) {
      for (const { key, value } of node.items) queue.push([path ? `${path}.${String(key)}` : String(key), value]);
      if (queue.length > MAX_VALUES) return undefined;
    } else if (node !== null && !(isScalar(node) && node.value === null)) {
      if (!path || !isScalar(node)) return undefined;
      // Like the server, keep the text as written, so that 1.10 does not become 1.1.
      values.set(path, node.source ?? String(node.value));
    }
  }
  return values;
}

/** Returns the values in `spec.parameters` by variable, or undefined if the text is not a mapping of scalars. */
export function readValues(text: string): Map<string, string> | undefined {
  const document = parseDocument(text);
  return document.errors.length > 0 ? undefined : collect(document, document.contents);
}

/** Returns the text of `spec.parameters`. Values that YAML reads back unchanged are written without quotes. */
export function writeValues(values: Iterable<[variable: string, value: string]>): string {
  let tree: object = {};
  for (const [variable, value] of values) {
    const isPlain = /^(true|false|0|-?[1-9]\d{0,14})$/.test(value);
    if (value) tree = setIn(tree, variable.split('.'), isPlain ? JSON.parse(value) : value);
  }
  return Object.keys(tree).length > 0 ? toYaml(tree) : '';
}

/** Returns the text with one value changed. The empty value removes it, so that the default applies. */
export function withValue(text: string, variable: string, value: string): string {
  return writeValues(new Map(readValues(text)).set(variable, value));
}

/** Returns the text without the values that `parameters` do not declare, which the server would reject. */
export function keepDeclared(text: string, parameters: Parameter[]): string {
  const values = [...(readValues(text) ?? [])];
  const kept = values.filter(([name]) => parameters.some(({ variable }) => variable === name));
  return kept.length === values.length ? text : writeValues(kept);
}

/** Reads a boolean as the server does. */
export function isTrue(value: string | undefined): boolean {
  return ['true', 'True', 'TRUE', 't', 'T', '1'].includes(value ?? '');
}

/** Groups parameters by section, in the order of first appearance. Those without a section come first. */
export function sections(parameters: Parameter[]): [title: string, parameters: Parameter[]][] {
  const groups = new Map<string, Parameter[]>([['', []]]);
  for (const parameter of parameters) {
    const title = parameter.section ?? '';
    groups.set(title, [...(groups.get(title) ?? []), parameter]);
  }
  return [...groups].filter(([, members]) => members.length > 0);
}

/** Returns the text below a parameter's field: its description and its range. */
export function describe({ description, type, min, max }: Parameter): string {
  if (type !== 'number') return description ?? '';

  const bounds = [min !== undefined && `at least ${min}`, max !== undefined && `at most ${max}`].filter(Boolean);
  const range = bounds.length === 2 ? `${min} to ${max}` : bounds[0];
  if (!range) return description ?? '';
  return description ? `${description} (${range})` : `A whole number, ${range}`;
}

/** Returns the value that applies to a parameter, on one line and without a password. */
export function displayValue({ type, defaultValue }: Parameter, value: string | undefined): string | undefined {
  const text = value || defaultValue;
  if (type === 'boolean') return isTrue(text) ? 'On' : 'Off';
  return type === 'password' ? text && '••••••••' : text?.trim().replaceAll('\n', ', ');
}
