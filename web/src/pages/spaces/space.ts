import { resource, SPACES, type Space, type Template } from '@/api/resources';
import { keepDeclared } from '../create-tenant/parameters';
import { parametersOf, versionsOf } from '../create-tenant/versions';

export const SPACE_TEMPLATES = resource<Template>(SPACES.apiVersion, 'SpaceTemplate', 'spacetemplates');

/** Returns a new space with another template, by default at its latest version, or with an empty definition. */
export function withTemplate(space: Space, template: Template | undefined, version?: string): Space {
  const { template: _inline, templateRef: previous, parameters = '', ...rest } = space.spec ?? {};
  if (!template) return { ...space, spec: { ...rest, template: {} } };
  const templateRef = { name: template.metadata.name, version: version ?? versionsOf(template)[0] };
  const kept = previous?.name === templateRef.name && keepDeclared(parameters, parametersOf(template, version));
  return { ...space, spec: { ...rest, templateRef, parameters: kept || undefined } };
}
