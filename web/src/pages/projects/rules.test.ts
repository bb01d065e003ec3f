import { expect, test } from 'vitest';
import type { Tenant } from '@/api/resources';
import { DEFAULT_ROLE, memberCommand, withRole } from './members';
import { nodeList, toAllowedTemplates, toNodeList, withSpaceTemplates } from './policy';
import {
  formatAmount,
  parseQuantity,
  quotaCommands,
  quotaLabel,
  unknownModelWarning,
  usageFingerprint,
  usageOf,
} from './quotas';
import { decodeValue, encodeValue, redactSecret } from './secrets';

test.each([
  ['10', 10],
  ['1500m', 1.5],
  ['.5k', 500],
  ['2Gi', 2 ** 31],
  ['1e3', 1000],
  ['1E', 1e18],
  ['', Number.NaN],
  ['3x', Number.NaN],
])('the quantity "%s" is %d', (text, value) => expect(parseQuantity(text)).toBe(value));

test.each([
  ['512Mi', '2Gi', 0.25],
  ['3', '2', 1.5],
  [undefined, '4', 0],
  ['0', '0', 0],
  ['1', '0', 1],
])('%s of %s is the fraction %d', (used, limit, fraction) => {
  const quotas = { project: { limit: { memory: limit }, used: used === undefined ? undefined : { memory: used } } };
  expect(usageOf({ metadata: { name: 'shop' }, status: { quotas } })).toMatchObject([{ project: 'shop', fraction }]);
});

test('the unused allowance of a region that is cut off is set aside', () => {
  const part = { scope: 'project', resource: 'pods', amount: '4', used: '1' };
  const allowances = [part, { ...part, cutOffSince: '2027-01-01T00:00:00Z' }];
  const quotas = { project: { limit: { pods: '10' } }, allowances };
  expect(usageOf({ metadata: { name: 'shop' }, status: { quotas } })).toMatchObject([{ setAside: '3' }]);
});

test('a per-owner limit has one usage for each user and team', () => {
  const used = { users: { ann: { pods: '1', secrets: '9' } }, teams: { ops: { pods: '4' } } };
  expect(
    usageOf({ metadata: { name: 'shop' }, status: { quotas: { user: { limit: { pods: '4' }, used } } } }),
  ).toMatchObject([
    { owner: { user: 'ann' }, fraction: 0.25 },
    { owner: { team: 'ops' }, fraction: 1 },
  ]);
});

test.each<[Partial<Tenant>, boolean]>([
  [{ metadata: { name: 'a', uid: '2' } }, true],
  [{ status: { sleep: { sleepingSince: '2026-01-01T00:00:00Z' } } }, true],
  [{ spec: { owner: { user: 'ann' } } }, true],
  [{ spec: { templateRef: { name: 'small' } } }, true],
  [{ spec: { description: 'text' } }, false],
])('the change %j affects usage: %s', (change, expected) => {
  const tenant = { metadata: { name: 'a', uid: '1' } };
  expect(usageFingerprint([], [{ ...tenant, ...change }]) !== usageFingerprint([], [tenant])).toBe(expected);
});

test('quota commands contain only the changes', () => {
  const before = { project: { pods: '1', cpu: '2', memory: '1Gi' } };
  expect(quotaCommands('shop', before, { project: { pods: '5', cpu: '2' }, user: { pods: '1' } }).split('\n')).toEqual([
    'hanse quota set --project shop pods=5',
    'hanse quota unset --project shop memory',
    'hanse quota set --project shop --per-user pods=1',
  ]);
});

test.each([
  ['User', 'ann', 'new', 'User ann new, Team ann b'],
  ['Team', 'ann', undefined, 'User ann a, User ann c'],
  ['User', 'bob', 'new', 'User ann a, Team ann b, User ann c, User bob new'],
] as const)('giving %s %s the role %s leaves: %s', (kind, name, role, expected) => {
  const members = [
    { kind: 'User', name: 'ann', clusterRole: 'a' },
    { kind: 'Team', name: 'ann', clusterRole: 'b' },
    { kind: 'User', name: 'ann', clusterRole: 'c' },
  ];
  const result = withRole(members, { kind, name }, role);
  expect(result.map((member) => `${member.kind} ${member.name} ${member.clusterRole}`).join(', ')).toBe(expected);
});

test('a member command uses the short name of a role, and quotes the wildcard', () => {
  expect(memberCommand('shop', { kind: 'User', name: '*' }, DEFAULT_ROLE)).toBe(
    "hanse member add --project shop --user '*' --role user",
  );
});

test.each([
  [['a', 'b'], 'b', 'a, b (default), space'],
  [['*'], 'c', '*, c (default), space'],
  [['b'], 'a', 'b, space'],
  [['a'], undefined, 'a, space'],
])('allowing %j with the default %s gives: %s', (allowed, preferred, expected) => {
  const entries = [
    { name: 'a', isDefault: true },
    { kind: 'SpaceTemplate', name: 'space' },
  ];
  const result = toAllowedTemplates(entries, { allowed, preferred });
  expect(result.map(({ name, isDefault }) => (isDefault ? `${name} (default)` : name)).join(', ')).toBe(expected);
});

test('secret values are UTF-8 in base64, and other bytes are not decoded', () => {
  expect(encodeValue('ü\n')).toBe('w7wK');
  expect(decodeValue('w7wK')).toBe('ü\n');
  expect(decodeValue('/w==')).toBeUndefined();
});

test('a redacted secret shows which values changed, and none of them', () => {
  const secret = (data: Record<string, string>) => ({ metadata: { name: 's' }, spec: { data } });
  const redacted = redactSecret(secret({ a: 'YQ==', b: 'Yw==' }), secret({ a: 'YQ==', b: 'Yg==' }));
  expect(redacted.spec?.data).toEqual({ a: '<hidden>', b: '<new value in base64>' });
});

test.each([
  { entries: [{ name: '*' }], names: ['*'] },
  { entries: [], names: [] },
  { entries: [{ name: 'aws.*' }], names: ['aws.*'] },
])('the list of node types $entries allows $names', ({ entries, names }) => {
  const project = { metadata: { name: 'shop' }, spec: { allowedNodeTypes: entries } };
  expect(nodeList(project, 'allowedNodeTypes')).toEqual(names);
  expect(toNodeList(names)).toEqual(entries);
});

test('a project without lists may use simulated node types and all profiles', () => {
  const project = { metadata: { name: 'shop' }, spec: {} };
  expect(nodeList(project, 'allowedNodeTypes')).toEqual(['simulated.*']);
  expect(nodeList(project, 'allowedNodeProfiles')).toEqual(['*']);
});

test.each([
  ['gpu.hanse.dev/h100', 'h100 GPUs'],
  ['nodeclaims', 'Node claims'],
  ['nodeclaims.gpus', 'GPUs of all machines'],
  ['nodeclaims.provider=aws', 'nodeclaims.provider=aws'],
])('the limit %s is labelled "%s"', (resource, label) => expect(quotaLabel(resource)).toBe(label));

test('a change of the space templates keeps their default and the templates of tenant clusters', () => {
  const kept = [{ name: 'small' }, { kind: 'SpaceTemplate', name: 'team', isDefault: true }];
  const entries = [...kept, { kind: 'SpaceTemplate', name: 'old' }];
  expect(withSpaceTemplates(entries, ['team', 'small'])).toMatchObject([
    ...kept,
    { kind: 'SpaceTemplate', name: 'small' },
  ]);
});

test.each([
  ['requests.memory', '64', '64 B'],
  ['requests.memory', '1610612736', '1.5 GiB'],
  ['fast.storageclass.storage.k8s.io/requests.storage', '64Gi', '64 GiB'],
  ['requests.cpu', '1500m', '1.5'],
])('the amount of %s in %s is shown as %s', (resource, quantity, shown) => {
  expect(formatAmount(resource, quantity)).toBe(shown);
});

test('only a limit on a GPU model that no node type has gets a warning', () => {
  expect(unknownModelWarning('gpu.hanse.dev/h10', ['h100'])).toMatch(/h10\. The models are h100\.$/);
  expect(['gpu.hanse.dev/h100', 'pods'].map((name) => unknownModelWarning(name, ['h100']))).toEqual([
    undefined,
    undefined,
  ]);
});
