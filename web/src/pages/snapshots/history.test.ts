import { afterEach, expect, test, vi } from 'vitest';
import type { Tenant } from '@/api/resources';
import { fromFieldValue, nearestTime, restorableSpans, toFieldValue, toTimestamp } from './history';
import { restoreCommand, sourceField } from './model';

const at = (clock: string) => `2027-01-02T${clock}Z`;
const NOW = Date.parse(at('15:00:00.700'));
const INTERVALS = [{ from: at('10:00:00'), until: at('11:00:00') }];
const tenant = (history?: object) => ({ metadata: { name: 'shop', namespace: 'p-a' }, status: { history } }) as Tenant;

afterEach(() => vi.unstubAllEnvs());

test.each([
  ['09:00:00', '10:00:00'],
  ['10:30:00.900', '10:30:00'],
  ['11:59:00', '11:00:00'],
  ['12:01:00', '13:00:00'],
  ['14:05:00', '14:05:00'],
  ['16:00:00', '15:00:00'],
])('the restorable time nearest to %s is %s', (wanted, nearest) => {
  const spans = restorableSpans(tenant({ intervals: INTERVALS, since: at('13:00:00') }), NOW);
  expect(nearestTime(spans, Date.parse(at(wanted)))).toBe(Date.parse(at(nearest)));
});

test('the present cannot be restored while nothing is archived', () => {
  expect(nearestTime(restorableSpans(tenant({ intervals: INTERVALS }), NOW), NOW)).toBe(Date.parse(at('11:00:00')));
  expect(nearestTime(restorableSpans(tenant(), NOW), NOW)).toBeUndefined();
});

test.each([
  ['14:05:00', '2027-01-02T19:35'],
  ['14:05:07', '2027-01-02T19:35:07'],
])('the field shows %s UTC in local time, and gives it back', (clock, value) => {
  vi.stubEnv('TZ', 'Asia/Kolkata');
  expect(toFieldValue(Date.parse(at(clock)))).toBe(value);
  expect(toTimestamp(fromFieldValue(value) ?? 0)).toBe(at(clock));
  expect(fromFieldValue('')).toBeUndefined();
});

test('a request and its command select the same source', () => {
  const snapshot = { snapshot: 'nightly', takenAt: at('03:00:00') };
  expect(sourceField(snapshot)).toEqual({ snapshot: 'nightly' });
  expect(restoreCommand(tenant(), snapshot)).toBe('hanse snapshot restore shop nightly --project a');
  expect(restoreCommand(tenant(), { at: at('14:05:00') }, '--namespace', 'prod')).toBe(
    'hanse snapshot restore shop --at 2027-01-02T14:05:00Z --namespace prod --project a',
  );
});
