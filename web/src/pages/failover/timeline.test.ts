import { expect, test } from 'vitest';
import type { Tenant } from '@/api/resources';
import type { Drill, HostChange } from './kinds';
import { buildTimeline, entryTitle, formatMillis, outcome, relocationsOf } from './timeline';

const BASE = Date.UTC(2026, 0, 1);
const at = (seconds: number) => new Date(BASE + seconds * 1000).toISOString();

function tenant(name: string, ...changes: HostChange[]): Tenant {
  const history = changes.map((change, index) => ({ fromRegion: 'us', epoch: index + 2, ...change }));
  return { metadata: { name, namespace: 'p-default' }, status: { placement: { history } } };
}

function summary(tenants: Tenant[], drills: Drill[] = []) {
  const seconds = (time: number) => (time - BASE) / 1000;
  return buildTimeline(tenants, drills).map((entry) => [entryTitle(entry), seconds(entry.start), seconds(entry.end)]);
}

test('failovers out of one region form one entry until there is a gap', () => {
  const tenants = [
    tenant('a', { lostAt: at(0), movedAt: at(10), readyAt: at(14) }, { movedAt: at(500), asleep: true }),
    tenant('b', { lostAt: at(1), movedAt: at(60), readyAt: at(65) }),
    tenant('c', { fromRegion: 'eu', lostAt: at(5), movedAt: at(15) }),
    tenant('d', { reason: 'Drain', movedAt: at(20), readyAt: at(22) }),
    tenant('undated', {}),
  ];
  expect(summary(tenants)).toEqual([
    ['a failed over from us', 500, 500],
    ['d left the drained region us', 20, 22],
    ['c failed over from eu', 5, Infinity],
    ['2 tenant clusters failed over from us', 0, 65],
  ]);
});

test('each move and each drill is an entry', () => {
  const move = (name: string, time: number) => tenant(name, { reason: 'Move', movedAt: at(time), asleep: true });
  const drill = (region: string, status: Drill['status']) => ({
    metadata: { name: region, creationTimestamp: at(90) },
    spec: { region },
    status,
  });
  const drills = [drill('eu', {}), drill('us', { phase: 'Failed', startedAt: at(0), finishedAt: at(70) })];
  expect(summary([move('a', 1), move('b', 2)], drills)).toEqual([
    ['Drill: loss of eu', 90, Infinity],
    ['b was moved', 2, 2],
    ['a was moved', 1, 1],
    ['Drill: loss of us', 0, 70],
  ]);
});

test('only the last change of a tenant cluster that is awake can be in progress', () => {
  const moved = tenant(
    'a',
    { lostAt: at(0), movedAt: at(10), readyAt: at(14) },
    { reason: 'Move', movedAt: at(20), readyAt: at(23) },
    { movedAt: at(30), asleep: true },
    { movedAt: at(40) },
    { from: 'eu', lostAt: at(40), movedAt: at(45), readyAt: at(47), failure: 'no memory' },
    { reason: 'Move', movedAt: at(48), readyAt: at(48), promoted: true },
    { lostAt: at(48), movedAt: at(49), readyAt: at(49), promoted: true },
    { movedAt: at(50) },
  );
  expect(relocationsOf(moved).map(outcome)).toEqual([
    'ready 14 s after the host was lost',
    'ready after 3 s',
    'reassigned while asleep',
    'did not become ready there',
    'ready after 2 s; it failed on eu: no memory',
    'switched to a running API server',
    'its standby became the host 1 s after the loss',
    'starting',
  ]);
  const sleeping = { ...moved, status: { ...moved.status, sleep: { sleepingSince: at(51) } } };
  expect(relocationsOf(sleeping).at(-1)?.pending).toBe(false);
});

test('short durations keep their tenths', () => {
  expect([-5, 440, 3000, 14_400, 300_000].map(formatMillis)).toEqual(['0 s', '0.4 s', '3 s', '14 s', '5m']);
});
