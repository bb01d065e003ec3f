import { expect, test } from 'vitest';
import type { Tenant } from '@/api/resources';
import { bulkRun } from './bulk';

const tenants = [...'abcdefghij'].map((name): Tenant => ({ metadata: { name } }));

test('a failure stops nothing, and only the failures are retried', async () => {
  const calls: string[] = [];
  let failing = ['b', 'e'];
  const run = bulkRun(tenants, async ({ metadata: { name } }) => {
    calls.push(name);
    if (failing.includes(name)) throw new Error('forbidden');
  });
  await expect(run()).rejects.toThrow('This failed for 2 of 10 tenant clusters. b: forbidden; e: forbidden');
  expect(calls.splice(0).join('')).toBe('abcdefghij');
  failing = [];
  await run();
  expect(calls).toEqual(['b', 'e']);
});

test('four requests are in flight at most', async () => {
  let active = 0;
  let peak = 0;
  await bulkRun(tenants, async () => {
    peak = Math.max(peak, ++active);
    await Promise.resolve();
    active--;
  })();
  expect(peak).toBe(4);
});
