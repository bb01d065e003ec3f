import { expect, test } from 'vitest';
import type { Tenant } from '@/api/resources';
import { formatBytes } from '@/lib/format';
import {
  describeMissingSchedule,
  busyReason,
  namePrefix,
  phaseOf,
  undeletableReason,
  unusableReason,
  type Snapshot,
} from './model';

const tenant = (phase: string) =>
  ({
    metadata: { name: 'demo' },
    status: { restore: { phase, snapshot: 'source', safetySnapshot: 'undo' } },
  }) as Tenant;
const snapshot = (name: string, phase = 'Completed', deletionTimestamp?: string) =>
  ({ metadata: { name, deletionTimestamp }, status: { phase } }) as Snapshot;

test('only a restore in progress blocks the tenant cluster', () => {
  expect(busyReason({ metadata: { name: 'demo' } })).toBe(false);
  const phases = ['Verifying', 'Replacing', 'Completed', 'Failed'];
  expect(phases.filter((phase) => busyReason(tenant(phase)))).toEqual(['Verifying', 'Replacing']);
});

test('a restore protects its two snapshots until it ends', () => {
  const kept = (phase: string) =>
    ['source', 'undo', 'other'].filter((name) => undeletableReason(tenant(phase), snapshot(name)));
  expect(kept('Saving')).toEqual(['source', 'undo']);
  expect(kept('Completed')).toEqual([]);
});

test('only a completed snapshot that is not being deleted can be restored', () => {
  const all = [snapshot('a'), snapshot('b', 'Running'), snapshot('c', 'Completed', '2026-01-01T00:00:00Z')];
  expect(all.filter(unusableReason).map(phaseOf)).toEqual(['Running', 'Deleting']);
});

test('a name has the time, and leaves space for a suffix', () => {
  const now = new Date('2026-03-04T05:06:07Z');
  expect(namePrefix('demo', now)).toBe('demo-20260304-0506-');
  expect(namePrefix('a'.repeat(63), now)).toHaveLength(55);
});

test('sizes use binary units', () => {
  expect([0, 1023, 1024, 1.5 * 2 ** 30].map(formatBytes)).toEqual(['0 B', '1023 B', '1.0 KiB', '1.5 GiB']);
});

test('a new tenant cluster is told when the default schedule begins', () => {
  const creationTimestamp = '2027-01-01T10:00:00Z';
  const created = { metadata: { name: 'a', creationTimestamp } };
  const at = (minutes: number) => describeMissingSchedule(created, Date.parse(creationTimestamp) + minutes * 60_000);
  expect([at(14), at(15)]).toEqual([expect.stringContaining('is 15 minutes old'), 'None']);
});
