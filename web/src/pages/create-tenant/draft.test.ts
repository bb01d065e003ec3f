import { expect, test } from 'vitest';
import type { Tenant } from '@/api/resources';
import { BLANK, createCommand, toTenant, type Draft } from './draft';
import { stagesOf } from './progress';

const draft: Draft = { ...BLANK, project: 'shop', name: 'dev', template: 'small', parameters: 'team: a b', nodes: '5' };

test('a template leaves out the inline definition, and the reverse', () => {
  expect(toTenant(draft).spec).toEqual({ templateRef: { name: 'small' }, parameters: 'team: a b' });
  expect(toTenant(draft).metadata).toEqual({ name: 'dev', namespace: 'p-shop' });
  const inline = toTenant({ ...draft, template: undefined, values: 'a: 1' });
  expect(inline.spec).toEqual({
    simulatedNodes: 5,
    template: { helmRelease: { values: 'a: 1', chart: { name: 'vcluster' } } },
  });
});

test('a placement names either a region or a connected cluster', () => {
  const [region, cluster] = ['region:eu', 'cluster:eu'].map((placement) => toTenant({ ...draft, placement }));
  expect([region?.spec?.region, region?.spec?.clusterRef]).toEqual(['eu', undefined]);
  expect([cluster?.spec?.region, cluster?.spec?.clusterRef]).toEqual([undefined, { cluster: 'eu' }]);
});

test('the command quotes values, and uses kubectl for what the CLI has no flag for', () => {
  const line = createCommand({ ...draft, version: '1.x.x', placement: 'region:eu' }).replaceAll('\\\n  ', '');
  expect(line).toBe(
    "hanse create dev --project shop --template small --template-version 1.x.x --region eu --set 'team=a b'",
  );
  expect(createCommand({ ...draft, store: 'regional' })).toContain('--store regional');
  expect(toTenant({ ...draft, store: 'regional' }).spec?.store).toBe('Regional');
  expect(createCommand({ ...draft, owner: { team: 'ops' } })).toMatch(/kubectl .* apply[^]*team: ops/);
});

test.each([
  ['', undefined, undefined],
  ['true', true, '--standby'],
  ['false', false, '--standby=false'],
])('the choice "%s" of a standby reaches the object and the command', (standby, field, flag) => {
  expect(toTenant({ ...draft, standby }).spec?.standby).toBe(field);
  expect(/--standby\S*/.exec(createCommand({ ...draft, standby }))?.[0]).toBe(flag);
});

const met = (type: string) => ({ type, status: 'True' });
const running = ['Scheduled', 'VirtualClusterDeployed', 'VirtualClusterReady', 'Ready'].map(met);
const objects = { virtualCluster: { objects: 'kind: ConfigMap' } };

test.each<[Tenant['status'], string]>([
  [undefined, 'active waiting waiting waiting'],
  [{ conditions: [{ type: 'Scheduled', status: 'False' }] }, 'blocked waiting waiting waiting'],
  [{ conditions: running.slice(0, 2) }, 'done done active waiting'],
  [{ phase: 'Failed', conditions: running.slice(0, 1) }, 'done failed waiting waiting'],
  [{ phase: 'Ready', conditions: running }, 'done done done done'],
  [{ ...objects, conditions: running }, 'done done done done active'],
  [
    { ...objects, conditions: [...running, { type: 'ObjectsSynced', status: 'False', reason: 'ObjectsFailed' }] },
    'done done done done blocked',
  ],
])('progress %# follows the conditions', (status, expected) => {
  const stages = stagesOf({ metadata: { name: 'dev' }, status });
  expect(stages.map(({ state }) => state).join(' ')).toBe(expected);
});
