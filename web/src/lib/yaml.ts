import { parse, stringify } from 'yaml';
import { isObject } from './json';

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

/** Returns the shell command that applies a manifest to the management API. */
export function kubectlApply(manifest: unknown): string {
  const yaml = toYaml(manifest);
  let marker = 'EOF';
  while (yaml.split('\n').includes(marker)) marker += '_';
  const apply = `kubectl --context hanse_management apply -f - <<'${marker}'`;
  return `hanse connect --management --no-switch\n${apply}\n${yaml}${marker}`;
}
