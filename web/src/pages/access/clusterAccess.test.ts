import { expect, test } from 'vitest';
import type { ClusterAccess } from '@/api/resources';
import { grantOf, withGrant } from './clusterAccess';

const ACCESS: ClusterAccess = {
  metadata: { name: 'operators' },
  spec: {
    localClusterAccessTemplate: {
      spec: { users: [{ user: 'ann' }, { team: 'ops' }], teams: ['sre'], clusterRoles: [{ name: 'view' }] },
    },
  },
};

test('a team among the users survives a change of the users, and can be removed as a team', () => {
  const grant = { users: ['ann'], teams: ['sre', 'ops'], clusterRoles: ['view'] };
  expect(grantOf(ACCESS)).toEqual(grant);
  expect(grantOf(withGrant(ACCESS, { users: [] }))).toEqual({ ...grant, users: [] });
  expect(grantOf(withGrant(ACCESS, { teams: ['sre'] }))).toEqual({ ...grant, teams: ['sre'] });
});
