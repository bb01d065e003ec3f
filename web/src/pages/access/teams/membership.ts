import { ApiError, request } from '@/api/client';
import { apiPath, TEAMS, type Team, type User } from '@/api/resources';
import { patch } from '@/api/write';

/** Most attempts to change a team that others keep changing. */
const MAX_ATTEMPTS = 5;

/** Why a user is in a team: the team names the user, or one of the user's groups, or both. */
export interface Membership {
  team: string;
  user: string;
  direct: boolean;
  groups: string[];
}

export function membership(team: Team, user: User): Membership | undefined {
  const own = [...(user.spec?.groups ?? []), ...(user.spec?.ssoGroups ?? [])];
  const groups = team.spec?.groups?.filter((group) => own.includes(group)) ?? [];
  const direct = team.spec?.users?.includes(user.metadata.name) ?? false;
  return direct || groups.length > 0
    ? { team: team.metadata.name, user: user.metadata.name, direct, groups }
    : undefined;
}

/** Returns the members of a team. It may name users who do not exist yet, or whom the viewer may not list. */
export function membersOf(team: Team, users: readonly User[]): Membership[] {
  const known = new Set(users.map(({ metadata }) => metadata.name));
  const unknown = [...new Set(team.spec?.users)]
    .filter((name) => !known.has(name))
    .map((name) => ({ metadata: { name } }));
  return [...users, ...unknown].flatMap((user) => membership(team, user) ?? []);
}

export function describeMembership({ direct, groups }: Membership): string {
  return [...(direct ? ['Direct'] : []), ...groups.map((group) => `Group ${group}`)].join(', ');
}

/** Adds a user to a team or removes them, and keeps concurrent changes to the other members. */
export async function setMember(teamName: string, user: string, isMember: boolean): Promise<void> {
  for (let attempt = 1; ; attempt++) {
    const team = await request<Team>(apiPath(TEAMS, { name: teamName }));
    const users = [...(team.spec?.users ?? []).filter((name) => name !== user), ...(isMember ? [user] : [])];
    try {
      await patch(TEAMS, team, { metadata: { resourceVersion: team.metadata.resourceVersion }, spec: { users } });
      return;
    } catch (error) {
      if (ApiError.from(error).code !== 409 || attempt === MAX_ATTEMPTS) throw error;
    }
  }
}
