import { expect, test } from 'vitest';
import { describeMembership, membersOf } from './membership';

test('a team contains the users that it names and those in its groups', () => {
  const team = { metadata: { name: 'ops' }, spec: { users: ['ann', 'future'], groups: ['corp:eng', 'oncall'] } };
  const users = [
    { metadata: { name: 'ann' }, spec: { groups: ['oncall'] } },
    { metadata: { name: 'bob' }, spec: { ssoGroups: ['corp:eng'] } },
    { metadata: { name: 'eve' }, spec: { ssoGroups: ['corp:sales'] } },
  ];
  expect(membersOf(team, users).map((member) => [member.user, describeMembership(member)])).toEqual([
    ['ann', 'Direct, Group oncall'],
    ['bob', 'Group corp:eng'],
    ['future', 'Direct'],
  ]);
});
