import type { Project } from '@/api/resources';
import { command } from '@/lib/format';
import { fromOwner, subjectKey, type Subject } from '../access/subjects';

export type Member = NonNullable<NonNullable<Project['spec']>['members']>[number];

const ROLE_PREFIX = 'loft-management-project-';
export const DEFAULT_ROLE = `${ROLE_PREFIX}user`;

export interface ProjectRole {
  name: string;
  label: string;
  description?: string;
}

/** The project roles that every installation has. They are not stored, so no list returns them. */
export const BUILT_IN_ROLES: ProjectRole[] = [
  { name: `${ROLE_PREFIX}admin`, label: 'Admin', description: 'Manages the members, secrets and all tenant clusters' },
  { name: DEFAULT_ROLE, label: 'User', description: 'Creates and uses their own tenant clusters, and reads secrets' },
  {
    name: `${ROLE_PREFIX}viewer`,
    label: 'Viewer',
    description: 'Sees a summary of all tenant clusters, and what is shared with them',
  },
];

export function builtInRole(name: string | undefined): ProjectRole | undefined {
  return BUILT_IN_ROLES.find((role) => role.name === name);
}

export function subjectOf({ kind, name = '' }: Member): Subject {
  return { kind: kind === 'Team' ? 'Team' : 'User', name };
}

/** Returns the number of users and teams that the project names, including its owner. */
export function countMembers({ spec }: Project): number {
  const subjects = [fromOwner(spec?.owner) ?? [], (spec?.members ?? []).map(subjectOf)].flat();
  return new Set(subjects.map(subjectKey)).size;
}

export function describeSubject({ kind, name }: Subject): string {
  return name === '*' ? `all ${kind.toLowerCase()}s` : `${kind.toLowerCase()} ${name}`;
}

/** Returns the members with all roles of `subject` replaced by `role`. Without a role, the subject is removed. */
export function withRole(members: Member[], subject: Subject, role: string | undefined): Member[] {
  const isOther = (member: Member) => subjectOf(member).kind !== subject.kind || member.name !== subject.name;
  const others = members.filter(isOther);
  if (!role) return others;
  const position = members.findIndex((member) => !isOther(member));
  const entry = { kind: subject.kind, group: 'storage.loft.sh', name: subject.name, clusterRole: role };
  return others.toSpliced(position < 0 ? others.length : position, 0, entry);
}

/** Returns the command that has the effect of `withRole`. */
export function memberCommand(
  project: string,
  { kind, name }: Subject,
  role: string | undefined,
  invite = false,
): string {
  const member = ['--project', project, `--${kind.toLowerCase()}`, name];
  if (!role) return command('hanse', 'member', 'remove', ...member);
  return command(
    'hanse',
    'member',
    invite ? 'invite' : 'add',
    ...member,
    '--role',
    builtInRole(role)?.label.toLowerCase() ?? role,
  );
}
