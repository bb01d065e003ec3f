import { expect, test, vi } from 'vitest';
import { notifyWarning } from '@/components/notify';
import { TENANTS, toManifest, type Tenant } from './resources';
import { remove, runCommand, saveEdit } from './write';

vi.mock('@/components/notify');
vi.mock('@/components/loss', () => ({ confirmLoss: () => Promise.resolve() }));

const tenant = (annotations?: Record<string, string>): Tenant => ({
  metadata: { name: 'dev', namespace: 'p-shop', uid: '1', resourceVersion: '7', annotations },
});

/** Serves `latest`, answers a patch with `reply`, and returns the patches that arrive. */
function serve(latest: Tenant, reply = Response.json(latest)): unknown[] {
  const patches: unknown[] = [];
  vi.stubGlobal('fetch', async (_: string, { method, body }: { method: string; body: string }) => {
    if (method === 'GET') return Response.json(latest);
    patches.push(JSON.parse(body));
    return reply;
  });
  return patches;
}

test('removing the last annotation does not conflict with one that someone else added', async () => {
  const patches = serve(tenant({ mine: '1', theirs: '2' }));
  await saveEdit(TENANTS, tenant({ mine: '1' }), tenant());
  expect(patches).toEqual([{ metadata: { annotations: { mine: null }, resourceVersion: '7' } }]);
});

test("kubectl's copy of the manifest is neither shown nor removed", async () => {
  const base = tenant({ 'kubectl.kubernetes.io/last-applied-configuration': '{}' });
  expect(toManifest(base).metadata).toEqual({ name: 'dev', namespace: 'p-shop' });
  const patches = serve(base);
  await saveEdit(TENANTS, base, { ...toManifest(base), spec: { description: 'new' } });
  expect(patches).toEqual([{ metadata: { resourceVersion: '7' }, spec: { description: 'new' } }]);
});

test('unknown fields are reported by path, without the object that the server quotes', async () => {
  const message = 'Invalid value: "{...}": strict decoding error: unknown field "spec.a", unknown field "spec.b"';
  serve(tenant(), Response.json({ message, details: { causes: [{ field: 'patch', message }] } }, { status: 422 }));
  await expect(saveEdit(TENANTS, tenant(), tenant({ a: 'b' }))).rejects.toMatchObject({
    message: 'Unknown fields: spec.a, spec.b.',
    causes: [{ field: 'spec.a' }, { field: 'spec.b' }],
  });
});

test('a deletion shows what it has not reached, and leaves other warnings to its dialog', async () => {
  const Warning = '299 - "it can be restored", 299 hanse-revocation "region eu has not confirmed this change"';
  serve(tenant(), Response.json({}, { headers: { Warning } }));
  await remove(TENANTS, tenant());
  expect(vi.mocked(notifyWarning).mock.calls.map(([text]) => text)).toEqual([
    'region eu has not confirmed this change',
  ]);
});

test('a command is repeated with the confirmation code in its spec', async () => {
  const details = { name: 'dev', causes: [{ reason: 'ConfirmationRequired', message: 'c1' }] };
  const bodies: unknown[] = [];
  vi.stubGlobal('fetch', async (_: string, { body }: { body: string }) => {
    bodies.push(JSON.parse(body));
    return bodies.length > 1 ? Response.json({}) : Response.json({ details }, { status: 400 });
  });

  await runCommand(TENANTS, tenant(), 'rotatecredentials', { compromised: false });
  expect(bodies[1]).toEqual({ metadata: { uid: '1' }, spec: { compromised: false, confirmLoss: 'c1' } });
});
