import type { Template, Tenant } from '@/api/resources';
import { isObject } from '@/lib/json';
import { toYaml } from '@/lib/yaml';
import { resolveVersion, versionsOf } from '../create-tenant/versions';

/** The parameters and the definition of one version, or of a template without versions. */
export type Content = NonNullable<NonNullable<Template['spec']>['versions']>[number];

/** The paths of the definition's two texts. */
export const VALUES = 'template.helmRelease.values';
export const OBJECTS = 'template.objects';

export function listVersions(template: Template): Content[] {
  const versions = template.spec?.versions;
  // A draft holds whatever the user has typed as YAML.
  return Array.isArray(versions) ? versions.map((entry) => (isObject(entry) ? entry : {})) : [];
}

/** Returns the position of a version in `spec.versions`, or else that of the latest. It is -1 if there are none. */
export function indexOf(template: Template, version: string | undefined): number {
  const names = listVersions(template).map((entry) => String(entry.version ?? ''));
  const latest = versionsOf({ ...template, spec: { versions: names.map((name) => ({ version: name })) } })[0];
  return names.indexOf(version !== undefined && names.includes(version) ? version : (latest ?? ''));
}

/** Returns the field path of the content at a position that `indexOf` returned. */
export function contentPath(index: number): string {
  return index < 0 ? 'spec' : `spec.versions[${index}]`;
}

export function contentAt(template: Template, index: number): Content {
  return listVersions(template)[index] ?? { parameters: template.spec?.parameters, template: template.spec?.template };
}

/**
 * Suggests the number of a version that follows `base`: the next minor version that is higher than all of its major.
 */
export function nextVersion(template: Template, base: string | undefined): string {
  if (!base) return '1.0.0';
  const major = base.replace(/^v/, '').split('.')[0];
  const minor = Number((resolveVersion(template, `${major}.x.x`) ?? base).split('.')[1]);
  return `${major}.${minor + 1}.0`;
}

/** Returns the draft with the content at `index` moved into a new version. Its base returns to the stored content. */
export function branch(stored: Template, draft: Template, index: number): Template {
  const edited = contentAt(draft, index);
  const base = listVersions(stored).find(({ version }) => version === edited.version) ?? edited;
  const versions = listVersions(draft).map((entry, position) => (position === index ? base : entry));
  const content = { ...edited, version: nextVersion(stored, base.version) };
  const { parameters: _parameters, template: _template, ...rest } = draft.spec ?? {};
  return { ...draft, spec: { ...(index < 0 ? rest : draft.spec), versions: [...versions, content] } };
}

export function tenantsOf(template: string, tenants: Tenant[]): Tenant[] {
  return tenants.filter(({ metadata, spec }) => spec?.templateRef?.name === template && !metadata.deletionTimestamp);
}

/**
 * Returns the tenant clusters to which a rollout brings the content of `version`, or of a template without versions.
 */
export function followers(template: Template, version: string | undefined, tenants: Tenant[]): Tenant[] {
  return tenantsOf(template.metadata.name, tenants).filter(({ spec }) => {
    const pattern = spec?.templateRef?.version;
    if (version === undefined) return pattern === 'x.x.x';
    return Boolean(pattern) && resolveVersion(template, pattern) === version;
  });
}

/** Returns the parts of a version as texts to compare, by title. */
export function comparableParts({ parameters, template }: Content): Record<string, string> {
  const { helmRelease, objects, ...rest } = template ?? {};
  const { values, ...release } = helmRelease ?? {};
  const other = Object.keys(release).length > 0 ? { ...rest, helmRelease: release } : rest;
  return {
    Parameters: parameters?.length
      ? toYaml(parameters.map(({ variable, ...definition }) => ({ variable, ...definition })))
      : '',
    'vcluster.yaml': values ?? '',
    Objects: objects ?? '',
    'Other settings': Object.keys(other).length > 0 ? toYaml(other) : '',
  };
}
