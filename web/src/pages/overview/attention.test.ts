import { expect, test } from 'vitest';
import type { Cluster, Tenant } from '@/api/resources';
import { findProblems, type Fleet } from './attention';

const NOW = Date.parse('2026-01-01T01:00:00Z');
const RECENT = '2026-01-01T00:59:30Z';
const OLD = '2026-01-01T00:00:00Z';

function tenant(status: object, metadata: object = {}): Tenant {
  const base = { name: 'a', namespace: 'p-x', creationTimestamp: OLD };
  return { metadata: { ...base, ...metadata }, spec: { templateRef: { name: 't' } }, status } as Tenant;
}
const unmet = (type: string, lastTransitionTime = RECENT) => ({
  conditions: [{ type, status: 'False', reason: 'Reason', lastTransitionTime }],
});
const titles = (fleet: Partial<Fleet>) =>
  findProblems({ tenants: [], clusters: [], regionProblems: [], ...fleet }, NOW).map(({ title }) => title);

test.each([
  ['running', tenant({ phase: 'Ready' }), []],
  ['sleeping', tenant({ sleep: { sleepingSince: OLD }, ...unmet('Ready', OLD) }), []],
  ['old, but just woken', tenant(unmet('Ready')), []],
  ['just deleted', tenant({}, { deletionTimestamp: RECENT }), []],
  ['stuck starting', tenant(unmet('Ready', OLD)), ['a is still starting']],
  ['stuck terminating', tenant({}, { deletionTimestamp: OLD }), ['a is still terminating']],
  ['unplaceable', tenant(unmet('Scheduled'), { creationTimestamp: RECENT }), ['a cannot be placed']],
  ['inactive', tenant({ phase: 'Ready', deletion: { scheduledAt: RECENT } }), ['a will be deleted']],
  ['failed', tenant({ phase: 'Failed' }), ['a has failed']],
  [
    'missing snapshots',
    tenant({ phase: 'Ready', ...unmet('ScheduledSnapshots') }),
    ['Scheduled snapshots of a are failing'],
  ],
  ['outdated', tenant({ phase: 'Ready', ...unmet('TemplateSynced') }), ['1 tenant cluster is behind template t']],
])('a tenant cluster that is %s', (_, subject, want) => {
  expect(titles({ tenants: [subject] })).toEqual(want);
});

test('failures come first, and a long list ends with a count', () => {
  const stuck = Array.from({ length: 100 }, () => tenant(unmet('Ready', OLD)));
  const clusters = [{ metadata: { name: 'c' } }, { metadata: { name: 'd' }, status: { online: true } }] as Cluster[];
  expect(titles({ tenants: [...stuck, tenant({ phase: 'Failed' })], clusters, regionProblems: ['Down.'] })).toEqual([
    'Down',
    'a has failed',
    'Connected cluster c is offline',
    ...Array<string>(4).fill('a is still starting'),
    '96 more tenant clusters need attention',
  ]);
});

test.each([
  ['kit', 'Advice', ['Export a recovery kit']],
  ['kit', 'Passed', []],
  ['backups', 'Warning', ['Check the backups of the installation']],
  ['production', 'Advice', []],
] as const)('the finding %s with the status %s', (check, status, want) => {
  expect(titles({ findings: [{ check, status, subject: 'installation', message: 'none' }] })).toEqual(want);
});
