import type { Project } from '@/api/resources';

type Spec = NonNullable<Project['spec']>;
type AllowedTemplate = NonNullable<Spec['allowedTemplates']>[number];

/** The name that allows every template or cluster. */
export const ALL = '*';
export const NON_DELETABLE = 'loft.sh/non-deletable';

/** The templates that a project allows, by name. */
export interface TemplatePolicy {
  allowed: string[];
  preferred?: string;
}

const isTenantTemplate = ({ kind }: AllowedTemplate) => !kind || kind === 'VirtualClusterTemplate';

export function templatePolicy(project: Project): TemplatePolicy {
  const entries = (project.spec?.allowedTemplates ?? []).filter(isTenantTemplate);
  const allowed = [...new Set(entries.map(({ name = '' }) => name))];
  return { allowed, preferred: entries.find(({ isDefault }) => isDefault)?.name };
}

export function allowsTemplate(project: Project, template: string): boolean {
  return templatePolicy(project).allowed.some((name) => name === ALL || name === template);
}

/**
 * Returns `spec.allowedTemplates` for a policy. Entries of other kinds are kept. A default that only `*` allows gets an
 * entry of its own, and one that is not allowed is dropped.
 */
export function toAllowedTemplates(
  entries: AllowedTemplate[],
  { allowed, preferred }: TemplatePolicy,
): AllowedTemplate[] {
  const names = new Set(preferred && allowed.includes(ALL) ? [...allowed, preferred] : allowed);
  const written = [...names].map((name) => {
    const existing = entries.find((entry) => isTenantTemplate(entry) && entry.name === name);
    const { isDefault: _wasDefault, ...entry } = existing ?? {
      kind: 'VirtualClusterTemplate',
      group: 'storage.loft.sh',
      name,
    };
    return name === preferred ? { ...entry, isDefault: true } : entry;
  });
  return [...written, ...entries.filter((entry) => !isTenantTemplate(entry))];
}

const isSpaceTemplate = ({ kind }: AllowedTemplate) => kind === 'SpaceTemplate';

export function allowedSpaceTemplates(project: Project): string[] {
  return [...new Set((project.spec?.allowedTemplates ?? []).filter(isSpaceTemplate).map(({ name = '' }) => name))];
}

/** Returns `spec.allowedTemplates` with these space templates. Entries that remain are unchanged. */
export function withSpaceTemplates(entries: AllowedTemplate[], names: string[]): AllowedTemplate[] {
  const existing = entries.filter(isSpaceTemplate);
  const written = names.map(
    (name) =>
      existing.find((entry) => entry.name === name) ?? { kind: 'SpaceTemplate', group: 'storage.loft.sh', name },
  );
  return [...entries.filter((entry) => !isSpaceTemplate(entry)), ...written];
}

export function allowedClusters(project: Project): string[] {
  return [...new Set((project.spec?.allowedClusters ?? []).map(({ name }) => name))];
}

/** What each list allows if it is absent. */
const NODE_DEFAULTS = { allowedNodeTypes: 'simulated.*', allowedNodeProfiles: ALL };

export type NodeListField = keyof typeof NODE_DEFAULTS;

/** Returns the names of the node types or profiles that a project allows. */
export function nodeList(project: Project, field: NodeListField): string[] {
  const entries = project.spec?.[field];
  return entries ? [...new Set(entries.flatMap(({ name }) => name || []))] : [NODE_DEFAULTS[field]];
}

export function toNodeList(names: string[]): { name: string }[] {
  return names.map((name) => ({ name }));
}

/** Describes a list of allowed names in a few words. */
export function summarize(names: string[]): string {
  return names.includes(ALL) ? 'All' : names.join(', ') || 'None';
}
