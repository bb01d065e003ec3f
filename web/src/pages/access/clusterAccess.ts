import type { ClusterAccess } from '@/api/resources';
import { setIn } from '@/lib/json';
import { listOf } from './commands';

/** Path of the users, teams and roles. */
export const GRANT_PATH = 'spec.localClusterAccessTemplate.spec';

/** Who has which roles in the clusters of a ClusterAccess. */
export interface ClusterGrant {
  users: string[];
  teams: string[];
  clusterRoles: string[];
}

/** Returns the grant. A team can be in `teams`, or in an entry of `users`. */
export function grantOf({ spec }: ClusterAccess): ClusterGrant {
  const local = spec?.localClusterAccessTemplate?.spec;
  const entries = listOf(local?.users);
  return {
    users: entries.flatMap(({ user }) => user || []),
    teams: [...new Set([...listOf(local?.teams), ...entries.flatMap(({ team }) => team || [])])],
    clusterRoles: listOf(local?.clusterRoles).flatMap(({ name }) => name || []),
  };
}

/** Returns the object with a changed grant. All its teams are then in `teams`. */
export function withGrant(access: ClusterAccess, changes: Partial<ClusterGrant>): ClusterAccess {
  const { users, teams, clusterRoles } = { ...grantOf(access), ...changes };
  const fields = {
    users: users.map((user) => ({ user })),
    teams,
    clusterRoles: clusterRoles.map((name) => ({ name })),
  };

  let next = access;
  for (const [field, values] of Object.entries(fields)) {
    next = setIn(next, `${GRANT_PATH}.${field}`, values.length > 0 ? values : undefined);
  }
  return next;
}
