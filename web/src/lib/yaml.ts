import { parse, parseAllDocuments, stringify, type Tags } from 'yaml';
import type { KubeObject } from '@/api/resources';
import { command } from './format';
import { isObject, mergePatch } from './json';

/** Formats a value as YAML 1.1, which Kubernetes tools read, so that strings such as `no` are quoted. */
export function toYaml(value: unknown): string {
  const text = stringify(value, { lineWidth: 0, aliasDuplicateObjects: false, compat: 'yaml-1.1' });
  // The library puts these control characters in double quotes, but does not escape them. Pasted into a terminal, DEL
  // erases the start of its line, which can end a here-document.
  return text.replaceAll(/[\u007f-\u009f]/g, (character) => `\\x${character.charCodeAt(0).toString(16)}`);
}

/** Parses a YAML mapping. Empty text is an empty mapping. Throws an error that names the line. */
export function parseYamlMapping(text: string): Record<string, unknown> {
  const value: unknown = parse(text, { logLevel: 'error' }) ?? {};
  if (!isObject(value)) throw new Error('The document must be a mapping of keys to values.');
  return value;
}

/** Leaves out the dates and base-60 numbers of YAML 1.1, which Kubernetes tools read as strings. */
function withoutTimes(tags: Tags): Tags {
  return tags.filter((tag) => typeof tag === 'string' || !(tag.tag.endsWith(':timestamp') || tag.format === 'TIME'));
}

/** Parses manifests as kubectl does, for which `0644` is octal. Throws an error that names the line. */
export function parseManifests(text: string): Record<string, unknown>[] {
  return parseAllDocuments(text, { version: '1.1', customTags: withoutTimes, logLevel: 'error' }).flatMap(
    (document) => {
      if (document.errors[0]) throw document.errors[0];
      const value: unknown = document.toJS();
      if (value !== null && !isObject(value)) throw new Error('The document must be a mapping of keys to values.');
      return isObject(value) ? [value] : [];
    },
  );
}

/**
 * Returns the shell commands that run kubectl against the management API, with `input` as YAML on its standard input.
 */
function kubectl(words: string[], input: unknown): string {
  const yaml = toYaml(input);
  let marker = 'EOF';
  while (yaml.split('\n').includes(marker)) marker += '_';
  const run = command('kubectl', '--context', 'hanse_management', ...words);
  return `hanse connect --management --no-switch\n${run} <<'${marker}'\n${yaml}${marker}`;
}

/** Returns the shell command that applies a manifest to the management API. */
export function kubectlApply(manifest: unknown): string {
  return kubectl(['apply', '-f', '-'], manifest);
}

/** Returns the shell command that makes an edit. `kubectl apply` would keep the fields that the edit removes. */
export function kubectlPatch(from: KubeObject, to: KubeObject): string {
  const { name, namespace } = from.metadata;
  const type = `${from.kind?.toLowerCase()}.${from.apiVersion?.split('/')[0]}`;
  const object = [...(namespace ? ['-n', namespace] : []), 'patch', type, name];
  return kubectl([...object, '--type', 'merge', '--patch-file', '/dev/stdin'], mergePatch(from, to));
}
