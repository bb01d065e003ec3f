import * as api from '@/api/resources';
import { command } from '@/lib/format';
import { projectNamespace } from '@/lib/tenant';
import { option } from '../commands';

function kind(id: string, noun: string, resource: api.Resource, inProject = false) {
  return { id, noun, inProject, group: api.apiGroup(resource), plural: resource.plural };
}

const TENANT = kind('tenant', 'tenant cluster', api.TENANTS, true);

/** The kinds whose permissions can be checked. `id` is the name that the CLI accepts. */
export const KINDS = [
  TENANT,
  kind('secret', 'project secret', api.PROJECT_SECRETS, true),
  kind('project', 'project', api.PROJECTS),
  kind('template', 'template', api.TEMPLATES),
  kind('cluster', 'connected cluster', api.CLUSTERS),
  kind('region', 'region', api.REGIONS),
  kind('server', 'server', api.SERVERS),
  kind('user', 'user', api.USERS),
  kind('team', 'team', api.TEAMS),
  kind('role', 'role', api.ROLES),
  kind('key', 'access key', api.ACCESS_KEYS),
  kind('identityproviders', 'identity provider', api.IDENTITY_PROVIDERS),
  kind('events.management.loft.sh', 'audit event', api.AUDIT_EVENTS),
];

/** An action whose permission is checked. */
export interface Check {
  verb: string;
  kind: typeof TENANT;
  /** Set only if the kind belongs to projects. */
  project?: string;
  name?: string;
  subresource?: string;
}

/** Reads a check from the parameters of the URL. */
export function parseCheck(params: Record<string, string | undefined>, defaultProject: string): Check {
  const chosen = KINDS.find(({ id }) => id === params.kind) ?? TENANT;
  return {
    verb: params.verb ?? 'create',
    kind: chosen,
    project: chosen.inProject ? (params.project ?? defaultProject) : undefined,
    name: params.name?.trim() || undefined,
    subresource: params.subresource?.trim() || undefined,
  };
}

export function resourceAttributes({ verb, kind: { group, plural }, project, name, subresource }: Check) {
  return { verb, group, resource: plural, namespace: project && projectNamespace(project), name, subresource };
}

/** Describes a check so that it can follow "may", as in "create tenant clusters in project shop". */
export function describeCheck({ verb, kind: { noun }, project, name, subresource }: Check): string {
  const words = [
    verb,
    subresource && `${subresource} of`,
    name ? `${noun} ${name}` : `${noun}s`,
    project && `in project ${project}`,
  ];
  return words.filter(Boolean).join(' ');
}

export function checkCommand(question: 'why' | 'who-can', check: Check, user?: string): string {
  const target = check.name ? `${check.kind.id}/${check.name}` : check.kind.id;
  const options = [
    ...option('--project', check.project),
    ...option('--subresource', check.subresource),
    ...option('--user', user),
  ];
  return command('hanse', 'auth', question, check.verb, target, ...options);
}
