import { expect, test } from 'vitest';
import { applyPatch, conflictingFields, formatPath, getIn, mergePatch, setIn } from './json';

test('fields are read and written by path without changing the original', () => {
  const original = { spec: { members: [{ name: 'ann' }] } };
  expect(getIn(setIn(original, 'spec.members[0].name', 'bob'), 'spec.members[0].name')).toBe('bob');
  expect(original.spec.members[0]?.name).toBe('ann');
  expect(setIn({}, ['metadata', 'labels', 'a.b/c'], 'x')).toEqual({ metadata: { labels: { 'a.b/c': 'x' } } });
  expect(formatPath(['metadata', 'labels', 'a.b/c'])).toBe('metadata.labels[a.b/c]');
});

test('removing a field removes the objects that become empty', () => {
  expect(setIn({ spec: { owner: { user: 'ann' }, x: 1 } }, 'spec.owner.user', undefined)).toEqual({ spec: { x: 1 } });
});

test.each([
  [{ a: 1, b: 2 }, { a: 1 }],
  [{ a: { b: 1, c: 2 } }, { a: { b: 2, c: 2 }, d: [1] }],
  [{ a: [1, 2] }, { a: [2] }],
  [{ a: 'text' }, { a: { b: false } }],
])('the merge patch from %j produces %j', (from, to) => {
  expect(applyPatch(from, mergePatch(from, to))).toEqual(to);
});

test('removing the last annotation keeps one that was added meanwhile', () => {
  const patch = mergePatch({ annotations: { mine: 'x' } }, {});
  expect(applyPatch({ annotations: { mine: 'x', theirs: 'y' } }, patch)).toEqual({ annotations: { theirs: 'y' } });
});

test('keys from the server cannot change prototypes', () => {
  applyPatch({}, JSON.parse('{"__proto__": {"polluted": true}}'));
  setIn({}, '__proto__.polluted', true);
  expect('polluted' in {}).toBe(false);
});

test.each([
  ['different fields', { a: 2, b: [1] }, { a: 1, b: [2] }, []],
  ['the same change', { a: 2, b: [1] }, { a: 2, b: [1] }, []],
  ['the same field', { a: 2, b: [1] }, { a: 3, b: [1] }, ['a']],
  ['the same list', { a: 1, b: [1, 2] }, { a: 1, b: [1, 3] }, ['b']],
  ['a removed field', { b: [1] }, { a: 3, b: [1] }, ['a']],
])('conflicts between edits of %s', (_name, mine, theirs, fields) => {
  expect(conflictingFields({ a: 1, b: [1] }, mine, theirs)).toEqual(fields);
});
