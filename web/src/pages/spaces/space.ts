import type { Space, Template } from '@/api/resources';
import { keepDeclared } from '../create-tenant/parameters';
import { parametersOf, versionsOf } from '../create-tenant/versions';

/** Returns a new space with another template, by default at its latest version, or with an empty definition. */
export function withTemplate(space: Space, template: Template | undefined, version?: string): Space {
  const { template: _inline, templateRef: previous, parameters = '', ...rest } = space.spec ?? {};
  if (!template) return { ...space, spec: { ...rest, template: {} } };
  const templateRef = { name: template.metadata.name, version: version ?? versionsOf(template)[0] };
  const kept = previous?.name === templateRef.name && keepDeclared(parameters, parametersOf(template, version));
  return { ...space, spec: { ...rest, templateRef, parameters: kept || undefined } };
}

/** Returns the number of spaces that use each template, by its name. */
export function countByTemplate(spaces: Space[]): Map<string, number> {
  const counts = new Map<string, number>();
  for (const { metadata, spec } of spaces) {
    const name = spec?.templateRef?.name;
    if (name && !metadata.deletionTimestamp) counts.set(name, (counts.get(name) ?? 0) + 1);
  }
  return counts;
}
