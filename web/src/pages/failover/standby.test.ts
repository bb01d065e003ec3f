import { expect, test } from 'vitest';
import type { Tenant } from '@/api/resources';
import { describeStandby, moveStep, standbyProblem } from './standby';

type Placement = NonNullable<Tenant['status']>['placement'];

const tenant = (status: Tenant['status']): Tenant => ({ metadata: { name: 'shop' }, status });

test.each<[Placement, string | undefined]>([
  [{ cluster: 'eu' }, undefined],
  [{ standby: { cluster: 'us', region: 'us', ready: true } }, 'us, ready'],
  [{ standby: { cluster: 'host-2', region: 'us', ready: false } }, 'host-2 (us), not ready'],
])('the standby of %j is described as %s', (placement, expected) => {
  expect(describeStandby(tenant({ placement }))).toBe(expected);
});

test.each<[Placement, string | undefined]>([
  [{ standby: { cluster: 'us', ready: false } }, undefined],
  [{ requestedCluster: 'eu' }, undefined],
  [{ requestedCluster: 'us' }, 'Moving to us.'],
  [
    { requestedCluster: 'us', standby: { cluster: 'us', ready: false } },
    'Moving to us. eu serves until an API server is ready there.',
  ],
  [{ leavingCluster: 'us', history: [{ from: 'us' }] }, 'eu serves now, and us finishes its last requests.'],
  [{ leavingCluster: 'us', history: [{ from: 'ap' }] }, undefined],
])('a tenant cluster on eu with %j shows the step %s', (placement, expected) => {
  expect(moveStep(tenant({ placement: { cluster: 'eu', ...placement } }))).toBe(expected);
});

test('only a standby that is neither ready nor starting is a problem', () => {
  const problem = (status: 'True' | 'False', reason: string) =>
    standbyProblem(tenant({ conditions: [{ type: 'StandbyReady', status, reason, message: 'why' }] }));
  expect(standbyProblem(tenant({}))).toBeUndefined();
  expect(problem('True', 'Ready')).toBeUndefined();
  expect(problem('False', 'Starting')).toBeUndefined();
  expect(problem('False', 'NoHost')).toBe('why');
});
