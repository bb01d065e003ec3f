import { expect, test } from 'vitest';
import type { Tenant } from '@/api/resources';
import { tenantState } from './tenant';

test.each<[Tenant['status'], string]>([
  [{ phase: 'Ready' }, 'Ready'],
  [{ phase: 'Failed' }, 'Failed'],
  [{ phase: 'Unknown' }, 'Unknown'],
  [{ phase: 'Unknown', sleep: { sleepingSince: '2026-01-01T00:00:00Z' } }, 'Unknown'],
  [{ phase: 'Ready', sleep: { sleepingSince: '2026-01-01T00:00:00Z' } }, 'Sleeping'],
  [undefined, 'Pending'],
])('the status %j counts as %s', (status, state) => {
  expect(tenantState({ metadata: { name: 'shop' }, status })).toBe(state);
});
