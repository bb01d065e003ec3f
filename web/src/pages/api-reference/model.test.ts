import { expect, test } from 'vitest';
import { flatten, kindsOf, searchFields, type Schema } from './model';

const SCHEMAS: Record<string, Schema> = {
  Meta: { type: 'object', properties: { labels: { type: 'object', additionalProperties: { type: 'string' } } } },
  Pool: {
    'x-kubernetes-group-version-kind': [{ kind: 'Pool' }],
    required: ['taints'],
    properties: {
      metadata: { $ref: '#/components/schemas/Meta' },
      taints: {
        type: 'array',
        items: { type: 'object', properties: { effect: { type: 'string', enum: ['NoSchedule'] }, value: {} } },
      },
    },
  },
};

const resources = [
  { name: 'pools', kind: 'Pool', namespaced: true, verbs: ['create', 'get', 'list', 'watch'] },
  { name: 'pools/drain', kind: 'Drain', namespaced: true, verbs: ['create'] },
  { name: 'poolsreviews', kind: 'Review', verbs: ['create'] },
];
const document = { components: { schemas: SCHEMAS }, tags: [{ name: 'poolsreviews', description: 'A review.' }] };
const [pool, review] = kindsOf({ groupVersion: 'hanse.dev/v1', resources }, document);

test('fields follow references, lists and maps', () => {
  expect(flatten(pool!.fields).map(({ path, type, required }) => [path, type, required])).toEqual([
    ['metadata', 'object', false],
    ['metadata.labels', 'map[string]string', false],
    ['taints', '[]object', true],
    ['taints.effect', 'string', false],
    ['taints.value', 'any', false],
  ]);
});

test('endpoints have only the methods that the server allows', () => {
  expect(pool?.endpoints.map(({ methods, path }) => `${methods} ${path}`)).toEqual([
    'GET /apis/hanse.dev/v1/pools',
    'GET,POST /apis/hanse.dev/v1/namespaces/{namespace}/pools',
    'GET /apis/hanse.dev/v1/namespaces/{namespace}/pools/{name}',
    'POST /apis/hanse.dev/v1/namespaces/{namespace}/pools/{name}/drain',
  ]);
});

test('a kind without a schema is listed with its endpoints', () => {
  expect(review).toMatchObject({ description: 'A review.', fields: [], endpoints: [{ methods: ['POST'] }] });
});

test('the core group is served below /api', () => {
  const [, kind] = kindsOf({ groupVersion: 'v1', resources }, document);
  expect(kind).toMatchObject({ group: 'core', endpoints: [{ path: '/api/v1/poolsreviews' }] });
});

test('a search matches every word, at any depth', () => {
  expect(searchFields(pool!.fields, ' TAINTS noschedule').map(({ path }) => path)).toEqual(['taints.effect']);
});
