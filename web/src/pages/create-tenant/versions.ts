import type { Parameter } from './parameters';

/** A template or an app. */
export interface Versioned {
  spec?: { parameters?: Parameter[]; versions?: { version?: string; parameters?: Parameter[] }[] };
}

const collator = new Intl.Collator('en', { numeric: true });
const components = (version: string) => version.replace(/^v|\+.*/g, '').split('.');
const isPrerelease = (version: string) => /^[^+]*-/.test(version);

/** Returns a template's versions, the highest first. Pre-releases come after all releases. */
export function versionsOf(template: Versioned): string[] {
  const versions = (template.spec?.versions ?? []).map(({ version = '' }) => version);
  versions.sort((a, b) => collator.compare(b.replace(/^v/, ''), a.replace(/^v/, '')));
  return versions.sort((a, b) => Number(isPrerelease(a)) - Number(isPrerelease(b)));
}

/** Returns the highest version that matches a pattern such as `1.x.x`. Without a pattern, it is the latest. */
export function resolveVersion(template: Versioned, pattern: string | undefined): string | undefined {
  if (!pattern) return versionsOf(template)[0];
  const wanted = components(pattern.toLowerCase());
  const matches = (version: string) =>
    isPrerelease(version)
      ? components(version).join('.') === components(pattern).join('.')
      : components(version).every((part, i) => [part, 'x'].includes(wanted[i] ?? ''));
  return versionsOf(template).find(matches);
}

/** Returns the parameters of the version that a pattern selects, or those of a template without versions. */
export function parametersOf(template: Versioned, pattern: string | undefined): Parameter[] {
  if (!template.spec?.versions?.length) return template.spec?.parameters ?? [];
  const selected = resolveVersion(template, pattern);
  return template.spec.versions.find(({ version }) => version === selected)?.parameters ?? [];
}

/** Returns the options of a `Select` for `spec.templateRef.version`: the versions, and patterns to follow. */
export function versionChoices(template: Versioned) {
  const versions = versionsOf(template);
  const releases = versions.filter((version) => !isPrerelease(version));
  const majors = [...new Set(releases.map((version) => components(version)[0]))];
  const fixed = versions.map((value, index) => ({ value, label: index === 0 ? `${value} (latest)` : value }));
  const patterns = majors.map((major) => ({ value: `${major}.x.x`, label: `Follow ${major}.x.x` }));
  return [
    { group: 'Stay on one version', items: fixed },
    { group: 'Upgrade automatically', items: [...patterns, { value: 'x.x.x', label: 'Follow the latest' }] },
  ];
}
