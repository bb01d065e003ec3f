import { setIn } from '@/lib/json';
import { toYaml } from '@/lib/yaml';
import { isTrue, readValues, type Parameter } from '../create-tenant/parameters';

/**
 * Returns the values for a preview, as YAML. The preview API knows no parameter definitions, so the defaults and types
 * are applied here. A required value that is missing is replaced by its placeholder or its first option.
 */
export function previewValues(parameters: Parameter[], given: string): string {
  const values = readValues(given);
  let tree: object = {};
  for (const { variable, type, defaultValue, required, placeholder, options } of parameters) {
    if (!variable) continue;
    const text = String(values?.get(variable) || defaultValue || (required && (placeholder || options?.[0])) || '');
    const number = /^[+-]?\d+$/.test(text) ? Number(text) : undefined;
    tree = setIn(tree, variable.split('.'), type === 'boolean' ? isTrue(text) : type === 'number' ? number : text);
  }
  return toYaml(tree);
}
