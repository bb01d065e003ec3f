import { expect, test } from 'vitest';
import type { NodeProvider } from './kinds';
import { claimPhase, countGpus, formatCost, formatLimits, formatTaints, releaseAction, typeState } from './model';
import { lacksPrivateNodes } from './privateNodes';
import { newType, withKind } from './providers/provider';

const metadata = { name: 'a', namespace: 'p-lab' };

test.each<[Record<string, string> | undefined, number]>([
  [undefined, 0],
  [{ cpu: '8' }, 0],
  [{ 'nvidia.com/gpu': '8', 'amd.com/gpu': '2' }, 10],
])('%j has %d GPUs', (resources, count) => expect(countGpus(resources)).toBe(count));

test.each([
  [undefined, 'USD', '$0.00/h'],
  [192, 'EUR', '€0.192/h'],
  [98_320, undefined, '98.32/h'],
])('the cost %s in %s is %s', (cost, currency, text) => expect(formatCost(cost, currency)).toBe(text));

test('a taint has the effect NoSchedule unless it names another', () => {
  expect(formatTaints([{ key: 'a' }, { key: 'b', value: 'c', effect: 'NoExecute' }])).toBe(
    'a:NoSchedule, b=c:NoExecute',
  );
});

test('the limit "nodes" of a pool counts its claims', () => {
  const pool = { nodes: 2, capacity: { cpu: '16' }, limits: { cpu: '64', nodes: '8', memory: '1Ti' } };
  expect(formatLimits(pool)).toBe('16 of 64 cpu, 2 of 8 nodes, 0 B of 1 TiB memory');
});

test.each<[number | undefined, number | undefined, string | undefined, string]>([
  [undefined, 9, undefined, 'Available'],
  [2, 1, undefined, 'Available'],
  [2, 2, undefined, 'All claimed'],
  [0, undefined, undefined, 'All claimed'],
  [2, 1, '2040-01-01T00:01:00Z', 'No capacity'],
  [2, 1, '2039-12-31T23:59:00Z', 'Available'],
])('a type with %s machines, %s claims and a pause until %s is %s', (maxCapacity, claimed, unavailableUntil, state) => {
  const type = { metadata, spec: { maxCapacity }, status: { capacity: { claimed }, unavailableUntil } };
  expect(typeState(type, Date.parse('2040-01-01T00:00:00Z'))).toBe(state);
});

test.each<[string | undefined, string | undefined, string]>([
  [undefined, undefined, 'Pending'],
  ['Available', undefined, 'Available'],
  ['Available', '2040-01-01T00:00:00Z', 'Releasing'],
  ['Draining', '2040-01-01T00:00:00Z', 'Draining'],
  ['Failed', '2040-01-01T00:00:00Z', 'Failed'],
])('a claim in the phase %s that was deleted at %s is %s', (phase, deletionTimestamp, shown) => {
  expect(claimPhase({ metadata: { ...metadata, deletionTimestamp }, status: { phase } })).toBe(shown);
});

test.each<[string | undefined, object]>([
  ['train', { verb: 'update', resource: { plural: 'virtualclusterinstances' }, namespace: 'p-lab', name: 'train' }],
  [undefined, { verb: 'delete', resource: { plural: 'nodeclaims' }, namespace: 'p-lab', subresource: 'standalone' }],
])('releasing a claim of the tenant cluster %s needs its own permission', (vClusterRef, action) => {
  expect(releaseAction({ metadata, spec: { vClusterRef } })).toMatchObject(action);
});

test.each([
  [undefined, true],
  ['privateNodes: {enabled: false}', true],
  ['privateNodes: {enabled: true}', false],
  ['privateNodes: [', false],
])('%j lacks private nodes: %s', (values, expected) => expect(lacksPrivateNodes(values)).toBe(expected));

test.each<[string[], string]>([
  [[], 'type-1'],
  [['a'], 'type-2'],
  [['type-3', 'type-4'], 'type-5'],
])('a type that is added to %j is named %s', (names, expected) => {
  expect(newType(names.map((name) => ({ name }))).name).toBe(expected);
});

test('another kind of provider keeps the node types, and nothing that it would reject', () => {
  const nodeTypes = [{ name: 'big', cost: 5, bareMetalHosts: { selector: { matchLabels: { a: 'b' } } } }];
  const metal3 = { clusterRef: { cluster: 'eu' }, nodeTypes };
  const draft: NodeProvider = { metadata, spec: { displayName: 'Racks', metal3 } };
  expect(withKind(draft, 'terraform').spec).toEqual({
    displayName: 'Racks',
    terraform: { nodeTypes: [{ name: 'big', cost: 5 }] },
  });
});
