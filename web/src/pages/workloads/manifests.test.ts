import { expect, test } from 'vitest';
import { COMMON_KINDS } from './kinds';
import { planCreation } from './manifests';
import { isEditable } from './summary';

const plan = (source: string) => planCreation(source, COMMON_KINDS, 'chosen');

test('manifests are read as kubectl reads them', () => {
  const [namespace, map] = plan(`---
{apiVersion: v1, kind: Namespace, metadata: {name: a}}
---
# Nothing
---
{apiVersion: v1, kind: List, items: [{apiVersion: v1, kind: ConfigMap, mode: 0644, day: 2030-01-01, at: 12:30, is: yes}]}
`);
  expect(namespace).toMatchObject({ title: 'Namespace a', namespace: undefined });
  expect(map).toMatchObject({ namespace: 'chosen', body: { mode: 420, day: '2030-01-01', at: '12:30', is: true } });
});

test.each([
  ['', 'at least one'],
  ['a: [', 'line 1'],
  ['{apiVersion: ../../v1, kind: Pod}', 'needs an apiVersion'],
  ['{apiVersion: v1, kind: Deployment}', 'no kind Deployment in v1'],
])('%j is rejected before anything is created', (source, message) => expect(() => plan(source)).toThrow(message));

test('an object that could freeze the page is not editable', () => {
  expect(isEditable({ data: { a: 'b' } })).toBe(true);
  expect(isEditable({ items: Array.from({ length: 60_000 }) })).toBe(false);
});
