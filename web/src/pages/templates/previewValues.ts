import type { Parameter } from '../create-tenant/parameters';
import { typedValues } from '../tenant/preview';

/** Returns the values for a preview. A required value that is missing becomes its placeholder or its first option. */
export function previewValues(parameters: Parameter[], given: string): string {
  const withExamples = parameters.map((parameter) => {
    const { defaultValue, required, placeholder, options } = parameter;
    return required ? { ...parameter, defaultValue: defaultValue || placeholder || options?.[0] } : parameter;
  });
  return typedValues(withExamples, given);
}
