import type { Project, Role, Team, User } from '@/api/resources';
import { setIn } from '@/lib/json';
import { listOf } from '../commands';
import type { Subject } from '../subjects';

export const ADMIN_ROLE = 'loft-management-admin';
/** Group whose members may do everything. */
export const ADMIN_GROUP = 'system:hanse:admins';
const PROJECT_ROLE_LABEL = ['metadata', 'labels', 'loft.sh/project-role'] as const;

export type RoleType = 'Management' | 'Project' | 'Cluster';
export type Rule = NonNullable<NonNullable<NonNullable<Role['spec']>['clusterRoleTemplate']>['rules']>[number];

export const ROLE_TYPES: Record<RoleType, string> = {
  Management: 'Applies to the whole installation. Give it to users and teams.',
  Project: 'Applies within one project. Give it to project members.',
  Cluster: 'Applies inside tenant clusters and connected clusters. Choose it when you share one.',
};

/** Verbs that a permission in the management API can grant. */
export const VERBS = [
  'get',
  'list',
  'watch',
  'create',
  'update',
  'patch',
  'delete',
  'deletecollection',
  'use',
  'bind',
  'escalate',
  'impersonate',
];

export function roleType({ metadata, spec }: Role): RoleType {
  if (!spec?.management) return 'Cluster';
  return metadata.labels?.[PROJECT_ROLE_LABEL[2]] === 'true' ? 'Project' : 'Management';
}

export function withRoleType(role: Role, type: RoleType): Role {
  const labelled = setIn(role, PROJECT_ROLE_LABEL, type === 'Project' ? 'true' : undefined);
  return setIn(labelled, 'spec.management', type !== 'Cluster' || undefined);
}

function builtIn(name: string, type: RoleType, displayName: string, description: string): Role {
  return withRoleType({ metadata: { name }, spec: { displayName, description } }, type);
}

/** The roles that are part of the server. They have no objects, and therefore no UID. */
export const BUILT_IN_ROLES = [
  builtIn(ADMIN_ROLE, 'Management', 'Administrator', 'May do everything in the installation'),
  builtIn(
    'loft-management-project-admin',
    'Project',
    'Project admin',
    'Manages a project, its members and all its tenant clusters',
  ),
  builtIn(
    'loft-management-project-user',
    'Project',
    'Project user',
    'Creates tenant clusters and uses the secrets of a project',
  ),
  builtIn('loft-management-project-viewer', 'Project', 'Project viewer', 'Sees a project, and changes nothing'),
];

/** Returns the names of the management roles that a user or team has directly. */
export function roleNames({ spec }: User | Team): string[] {
  return listOf(spec?.clusterRoles).flatMap(({ name }) => name ?? []);
}

/** A user or team that has a role, in one project or in the whole installation. */
export interface Assignment extends Subject {
  project?: string;
}

export function assignments(
  role: string,
  users: readonly User[],
  teams: readonly Team[],
  projects: readonly Project[],
): Assignment[] {
  const isAdmin = ({ spec }: User) => role === ADMIN_ROLE && spec?.groups?.includes(ADMIN_GROUP);
  return [
    ...users
      .filter((user) => roleNames(user).includes(role) || isAdmin(user))
      .map(({ metadata }): Assignment => ({ kind: 'User', name: metadata.name })),
    ...teams
      .filter((team) => roleNames(team).includes(role))
      .map(({ metadata }): Assignment => ({ kind: 'Team', name: metadata.name })),
    ...projects.flatMap(({ metadata, spec }) =>
      listOf(spec?.members)
        .filter(({ clusterRole }) => clusterRole === role)
        .map(({ kind, name = '' }): Assignment => ({
          kind: kind === 'User' ? kind : 'Team',
          name,
          project: metadata.name,
        })),
    ),
  ];
}
