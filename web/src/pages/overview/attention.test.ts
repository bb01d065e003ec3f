import { expect, test } from 'vitest';
import type { Cluster, Tenant } from '@/api/resources';
import type { Fault } from '../regions/health';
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
const problems = (fleet: Partial<Fleet>) => findProblems({ tenants: [], clusters: [], faults: [], ...fleet }, NOW);
const titles = (fleet: Partial<Fleet>) => problems(fleet).map(({ title }) => title);

test.each([
  ['running', tenant({ phase: 'Ready' }), []],
  ['sleeping', tenant({ sleep: { sleepingSince: OLD }, ...unmet('Ready', OLD) }), []],
  ['old, but just woken', tenant(unmet('Ready')), []],
  ['just deleted', tenant({}, { deletionTimestamp: RECENT }), []],
  ['stuck starting', tenant(unmet('Ready', OLD)), ['a is still starting']],
  ['stuck terminating', tenant({}, { deletionTimestamp: OLD }), ['a is still terminating']],
  ['unplaceable', tenant(unmet('Scheduled'), { creationTimestamp: RECENT }), ['a cannot be placed']],
  ['inactive', tenant({ phase: 'Ready', deletion: { scheduledAt: RECENT } }), ['a will be deleted']],
  ['unhealthy', tenant({ reason: 'Unhealthy', ...unmet('Ready') }), ['a does not respond']],
  ['failed', tenant({ phase: 'Failed' }), ['a has failed']],
  [
    'missing snapshots',
    tenant({ phase: 'Ready', ...unmet('ScheduledSnapshots') }),
    ['Scheduled snapshots of a are failing'],
  ],
  ['not archived', tenant({ phase: 'Ready', history: { problem: 'full' } }), ['Changes of a are not being archived']],
  ['outdated', tenant({ phase: 'Ready', ...unmet('TemplateSynced') }), ['1 tenant cluster is behind template t']],
])('a tenant cluster that is %s', (_, subject, want) => {
  expect(titles({ tenants: [subject] })).toEqual(want);
});

test('failures come first, and a long list ends with a count', () => {
  const stuck = Array.from({ length: 100 }, () => tenant(unmet('Ready', OLD)));
  const clusters = [{ metadata: { name: 'c' } }, { metadata: { name: 'd' }, status: { online: true } }] as Cluster[];
  const faults: Fault[] = [{ kind: 'RegionDown', name: 'eu', text: 'Down.' }];
  expect(titles({ tenants: [...stuck, tenant({ phase: 'Failed' })], clusters, faults })).toEqual([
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
  ['disk', 'Failed', ['Check the disk of installation']],
  ['quorum', 'Failed', []],
] as const)('the finding %s with the status %s', (check, status, want) => {
  expect(titles({ findings: [{ check, status, subject: 'installation', message: 'none' }] })).toEqual(want);
});

test('missing backups come with the remedy of the doctor', () => {
  const remedy = 'Run `hanse backup schedule @daily`.';
  const findings = [{ check: 'backups', status: 'Warning', subject: 'installation', message: 'none', remedy }] as const;
  expect(problems({ findings })).toMatchObject([{ next: remedy }]);
});

test('a region that is cut off is one problem, whose next step depends on who reads it', () => {
  const lost = tenant({ phase: 'Unknown', store: { region: 'ap', cutOffSince: OLD } });
  const tenants = [lost, tenant({ phase: 'Ready', store: { region: 'eu' } }), tenant({ phase: 'Ready' })];
  const faults: Fault[] = [{ kind: 'RegionCutOff', name: 'ap', text: 'Region ap is cut off.' }];

  expect(problems({ tenants, faults })).toMatchObject([
    { affected: [lost], next: expect.stringContaining('`hanse region replace ap`'), to: '/regions?region=ap' },
  ]);
  expect(problems({ tenants })).toMatchObject([
    { affected: [lost], next: expect.stringContaining('Tell an administrator'), to: '/tenants?status=Unknown' },
  ]);
});

test('a lost region is one problem, with its store group and its hosts', () => {
  const regional = tenant({ phase: 'Unknown', store: { region: 'ap', group: 'local', cutOffSince: OLD } });
  const hosted = tenant({ reason: 'AgentOffline', placement: { cluster: 'ap-a' }, ...unmet('Ready', OLD) });
  const clusters = [{ metadata: { name: 'ap-a' }, spec: { region: 'ap' } }] as Cluster[];
  const group: Fault = { kind: 'GroupNotReady', name: 'local', text: 'Not ready.', region: 'ap' };

  for (const kind of ['RegionDown', 'RegionCutOff'] as const) {
    const faults: Fault[] = [{ kind, name: 'ap', text: 'Lost.' }, group];
    expect(problems({ tenants: [regional, hosted], clusters, faults })).toMatchObject([
      {
        title: 'Lost',
        detail: 'Store groups that are not ready: local. Connected clusters that are offline: ap-a.',
        affected: [regional, hosted],
        next: expect.stringContaining('`hanse region replace ap`'),
      },
    ]);
  }
});

test('a store group that has stopped although its voters respond is the cause, and not its region', () => {
  const regional = tenant({ phase: 'Unknown', store: { region: 'ap', group: 'local', cutOffSince: OLD } });
  const faults: Fault[] = [
    { kind: 'RegionCutOff', name: 'ap', text: 'Cut off.' },
    { kind: 'GroupNotReady', name: 'local', text: 'Not ready.', region: 'ap', votersRespond: true },
  ];
  expect(problems({ tenants: [regional], faults })).toMatchObject([
    { affected: [regional], next: 'If this lasts, run `hanse store-group repair local`.' },
  ]);
});

test('an offline host names the tenant clusters that wait for it or have left it, also to a member', () => {
  const waiting = tenant({ reason: 'AgentOffline', placement: { cluster: 'eu' }, ...unmet('Ready', OLD) });
  const leftBy = (reason: string) =>
    tenant({ phase: 'Ready', placement: { cluster: 'us', history: [{ from: 'eu', reason }] } });
  const failedOver = leftBy('Failover');
  const tenants = [waiting, failedOver, leftBy('Move')];
  const want = { tone: 'danger', title: 'Connected cluster eu is offline', affected: [waiting, failedOver] };

  expect(problems({ tenants, clusters: [{ metadata: { name: 'eu' } }] })).toMatchObject([
    { ...want, to: '/clusters/eu' },
  ]);
  expect(problems({ tenants })).toMatchObject([{ ...want, to: '/tenants?cluster=eu' }]);
});

test('a member sees a failover while it lasts, and for an hour afterwards', () => {
  const moved = (phase: string, times: object) =>
    tenant({ phase, ...unmet('Ready'), placement: { history: [{ from: 'eu', reason: 'Failover', ...times }] } });
  const starting = moved('Pending', { movedAt: RECENT });
  const ready = moved('Ready', { movedAt: RECENT, readyAt: RECENT });

  expect(problems({ tenants: [starting, ready] })).toMatchObject([
    { tone: 'danger', title: 'A failover from connected cluster eu is in progress', affected: [starting, ready] },
  ]);
  expect(problems({ tenants: [ready] })).toMatchObject([
    { tone: 'info', title: 'A failover from connected cluster eu is complete' },
  ]);
  expect(titles({ tenants: [moved('Ready', { movedAt: OLD, readyAt: OLD })] })).toEqual([]);
  expect(titles({ tenants: [starting], clusters: [{ metadata: { name: 'eu' } }] })).toEqual([
    'Connected cluster eu is offline',
  ]);
});

test('missing data is one problem with its command', () => {
  const waiting = tenant({ store: { group: 'local', restoreCommand: 'hanse backup restore' }, ...unmet('Ready', OLD) });
  const faults: Fault[] = [{ kind: 'GroupNeedsRestore', name: 'local', text: 'It needs a restore.' }];
  expect(problems({ tenants: [waiting], faults })).toMatchObject([
    { affected: [waiting], next: 'An administrator must run `hanse backup restore`.' },
  ]);
});
