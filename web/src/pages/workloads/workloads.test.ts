import { expect, test } from 'vitest';
import { COMMON_KINDS, discoveredKinds, fieldEquals, formatReference, parseReference } from './kinds';
import { annotations, chooseContainer, conditions, containers, facts, objectYaml, podSelector } from './summary';
import { headings, health, rows, shownHeadings } from './table';

test.each(['pods/default/web', 'clusterroles.rbac.authorization.k8s.io/system:node'])('%s is a reference', (value) => {
  expect(formatReference(parseReference(value)!)).toBe(value);
});

test.each(['..', '.', '', '../../apis', '%2e%2e', 'a\\b', 'a;b', '.\t.', '\ud800', 'x'.repeat(254)])(
  '%j never becomes part of a path',
  (name) => {
    expect([parseReference(`pods/a/${name}`), parseReference(`pods/${name}/a`)]).toEqual([undefined, undefined]);
  },
);

test('a value cannot add terms to a field selector', () => {
  expect(fieldEquals('metadata.name', 'a,b=c')).toBe(String.raw`metadata.name=a\,b\=c`);
});

test('discovery yields the preferred version of each kind that can be listed', () => {
  const resource = (name: string, verbs = ['list']) => ({ resource: name, verbs, scope: 'Namespaced' });
  const group = (name: string, version: string, ...resources: unknown[]) => ({
    metadata: { name },
    versions: [version, 'v0'].map((each) => ({ version: each, resources })),
  });
  const items = [
    group('a.example', 'v2', resource('widgets'), resource('reviews', ['create']), resource('..'), null),
    group('..', 'v1', resource('users')),
    group('', 'v1', resource('widgets.b.example')),
  ];
  expect(discoveredKinds({ items })).toMatchObject([{ id: 'widgets.a.example', version: 'v2', namespaced: true }]);
});

test('cells lose the ages that would go out of date', () => {
  const columns = ['Name', 'Restarts', 'Last Seen', 'IP', 'Odd'].map((name) => ({ name }));
  const cells = ['a', '3 (5m ago)', '2m30s', '<none>', { a: 1 }];
  const found = rows([{ metadata: { name: 'a', namespace: 'n' }, columns, cells, received: 200_000 }]);
  expect(found.map((row) => [row.key, ...row.cells.values()])).toEqual([
    ['n/a', 'a', '3', '1970-01-01T00:00:50.000Z', '', ''],
  ]);
});

test('other kinds show their narrow columns once', () => {
  const columnDefinitions = [{ name: 'Name' }, { name: 'A' }, { name: 'A' }, { name: 'B', priority: 1 }, 7];
  expect(shownHeadings('constructor', headings(columnDefinitions)).map(({ name }) => name)).toEqual(['A']);
});

test.each([
  ['Running', 'success'],
  ['NotReady', 'danger'],
  ['Init:CrashLoopBackOff', 'danger'],
  ['Init:0/2', 'info'],
  ['Ready,SchedulingDisabled', 'warning'],
  ['Completed', 'neutral'],
])('the status %s is %s', (status, expected) => {
  expect(health(status)).toBe(expected);
});

test.each([null, 7, 'text', [], [null, [], { name: {} }], { toString: 1, length: 1e9 }])(
  'an object with %j in every field yields only text',
  (junk) => {
    const status = { conditions: junk, phase: junk, addresses: junk, containerStatuses: junk };
    const spec = { containers: junk, ports: junk, selector: junk, taints: junk, replicas: junk };
    for (const object of [junk, { metadata: junk, spec: junk, status: junk }, { spec, status, rows: junk }]) {
      const shown = [
        ...COMMON_KINDS.flatMap(({ id }) => [...facts(id, object).flat(), podSelector(id, object)]),
        ...conditions(object).flatMap((condition) => Object.values({ ...condition, problem: '' })),
        ...rows([{ metadata: { name: 'a' }, columns: junk, cells: junk }]).flatMap((row) => [...row.cells.values()]),
        objectYaml(object, true),
      ];
      expect(shown.filter((value) => typeof value !== 'string')).toEqual([]);
      expect([containers(object), discoveredKinds(object)]).toEqual([[], []]);
    }
  },
);

test('deep nesting does not overflow the stack', () => {
  let deep: unknown = 1;
  for (let level = 0; level < 50_000; level++) deep = { a: deep };
  expect(objectYaml(deep, false)).toContain('nested too deeply');
});

test('the values of a Secret are hidden until they are revealed', () => {
  const copy = { 'kubectl.kubernetes.io/last-applied-configuration': 'c2VjcmV0' };
  const secret = { metadata: { annotations: copy, managedFields: [] }, data: { key: 'c2VjcmV0' } };
  expect(JSON.stringify([objectYaml(secret, true), facts('secrets', secret), annotations(secret)])).not.toMatch(/c2V/);
  expect(objectYaml(secret, false)).toContain('key: c2VjcmV0');
  expect(objectYaml(secret, false)).not.toContain('managedFields');
});

test('the container is the requested one, the annotated one, or the first', () => {
  const spec = { containers: [{ name: 'a' }, { name: 'b' }, { name: 'b' }], initContainers: [{ name: 'c' }] };
  const metadata = { annotations: { 'kubectl.kubernetes.io/default-container': 'b' } };
  expect(containers({ spec })).toHaveLength(3);
  expect(chooseContainer({ spec, metadata }, 'c')?.name).toBe('c');
  expect(chooseContainer({ spec, metadata }, 'gone')?.name).toBe('b');
  expect(chooseContainer({ spec }, '')?.name).toBe('a');
});

test("a workload's selector includes its expressions", () => {
  const matchExpressions = [{ key: 'tier', operator: 'In', values: ['a', 'b'] }];
  const object = { spec: { selector: { matchLabels: { app: 'web' }, matchExpressions } } };
  expect(podSelector('deployments.apps', object)).toBe('app=web, tier in (a, b)');
});

test('a huge object is not formatted in full', () => {
  expect(objectYaml({ a: Array(1e6).fill(0), b: 'x'.repeat(2e6), c: 1 }, false)).toBe(
    'a: (too large)\nb: (too large)\nc: 1\n',
  );
});

test.each([
  ['Ready', 'True', false],
  ['Ready', 'False', true],
  ['Ready', 'Unknown', true],
  ['MemoryPressure', 'False', false],
  ['ReplicaFailure', 'True', true],
])('the condition %s=%s is a problem: %s', (type, status, problem) => {
  expect(conditions({ status: { conditions: [{ type, status }] } })).toMatchObject([{ problem }]);
});

test('a condition has the message of a quota without its wrapping', () => {
  const message = 'rpc error: code = FailedPrecondition desc = hanse quota: exceeded quota';
  expect(conditions({ status: { conditions: [{ message }] } })).toMatchObject([{ message: 'exceeded quota' }]);
});
