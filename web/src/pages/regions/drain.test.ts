import { expect, test } from 'vitest';
import { blockedFirst, describeMove, remaining } from './drain';

const movable = { project: 'default', name: 'a', from: 'us', to: 'eu' };
const blocked = { project: 'default', name: 'b', from: 'us', blocked: 'no cluster fits' };
const standby = { project: 'default', name: 'c', from: 'us', standby: true };

test.each([
  [{}, undefined],
  [{ refusal: 'no quorum', leaders: [], leases: [], tenants: [] }, undefined],
  [{ leaders: ['management', 'tenants'], tenants: [movable] }, '2 Raft leaders, 1 tenant cluster'],
  [{ leases: ['us'], tenants: [movable, blocked] }, '1 coordinator lease, 2 tenant clusters (1 blocked)'],
  [{ tenants: [movable, standby] }, '1 tenant cluster, 1 standby'],
])('the plan %j leaves %s', (plan, expected) => {
  expect(remaining(plan)).toBe(expected);
});

test('each move is described', () => {
  expect([movable, blocked, standby].map(describeMove)).toEqual(['us → eu', 'Blocked on us', 'Its standby leaves us']);
});

test('blocked moves come first', () => {
  expect(blockedFirst({ tenants: [movable, blocked] })).toEqual([blocked, movable]);
});
