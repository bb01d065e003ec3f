import { expect, test } from 'vitest';
import type { Tenant } from '@/api/resources';
import { details, matchesFilter, templateVersion } from './rows';

const tenant = (status: Tenant['status']): Tenant => ({
  metadata: { name: 'dev', namespace: 'p-shop' },
  spec: { description: 'For tests', templateRef: { name: 'small', version: '1.x.x' }, clusterRef: { cluster: 'eu' } },
  status,
});

test.each([
  [{}, true],
  [{ project: 'shop', template: 'small', cluster: 'eu' }, true],
  [{ project: 'p-shop' }, false],
  [{ template: 'gpu' }, false],
  [{ project: 'shop', cluster: 'us' }, false],
])('the filter %j matches: %s', (filter, expected) => {
  expect(matchesFilter(tenant({}), filter)).toBe(expected);
});

test.each([
  [{ name: 'small', version: '1.2.0' }, '1.2.0'],
  [{ name: 'previous', version: '9.0.0' }, '1.x.x'],
  [undefined, '1.x.x'],
])('with the applied template %j, the version is %s', (appliedTemplate, expected) => {
  expect(templateVersion(tenant({ appliedTemplate }))).toBe(expected);
});

test('a problem takes the place of the description, but sleep does not', () => {
  expect(details(tenant({ phase: 'Pending', message: 'no cluster fits' }))).toBe('No cluster fits');
  expect(details(tenant({ message: 'asleep', sleep: { sleepingSince: '2026-01-01T00:00:00Z' } }))).toBe('For tests');
});

test('a scheduled deletion takes the place of the description', () => {
  const conditions = [{ type: 'AutoDeletionScheduled', status: 'True' as const, message: 'it will be deleted' }];
  expect(details(tenant({ phase: 'Sleeping', conditions }))).toBe('It will be deleted');
});

test('a row shows only the start of a huge description', () => {
  const huge = { ...tenant({ phase: 'Ready' }), spec: { description: 'x'.repeat(200_000) } };
  expect(details(huge)).toBe(`${'x'.repeat(500)}…`);
});

test('a tenant cluster that has moved belongs to its current host', () => {
  const moved = tenant({ placement: { cluster: 'us' } });
  expect(['eu', 'us'].map((cluster) => matchesFilter(moved, { cluster }))).toEqual([false, true]);
});
