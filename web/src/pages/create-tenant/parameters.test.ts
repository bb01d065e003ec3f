import { expect, test } from 'vitest';
import type { Template } from '@/api/resources';
import { displayValue, keepDeclared, readValues, sections, withValue } from './parameters';
import { parametersOf, resolveVersion } from './versions';

test.each([
  ['', {}],
  ['version: 1.10\nzip: 007\non: true\nunset: ~', { version: '1.10', zip: '007', on: 'true' }],
  ['a: {b: x}\na.c: "y z"', { 'a.b': 'x', 'a.c': 'y z' }],
  ['a: &v x\nb: *v', { a: 'x', b: 'x' }],
  ['text', undefined],
  ['a: [1]', undefined],
  ['a: {', undefined],
  ['a: &loop {b: *loop}', undefined],
])('%j has the values %j', (text, expected) => {
  const values = readValues(text);
  expect(values && Object.fromEntries(values)).toEqual(expected);
});

test.each(['1.10', '007', '-', 'null', 'no', 'a: b', ' padded ', 'two\nlines\n', '\n', '# x', '12345678901234567890'])(
  'the value %j survives being written',
  (value) => expect(readValues(withValue('other: 1', 'a.b', value))?.get('a.b')).toBe(value),
);

test('an empty value is removed, so that the default applies', () => {
  expect(withValue('a: {b: 1}\nc: 2', 'a.b', '')).toBe('c: 2\n');
  expect(withValue('c: 2', 'c', '')).toBe('');
});

test('values that a version does not declare are dropped', () => {
  expect(keepDeclared('a: 1\nb: 2', [{ variable: 'b' }])).toBe('b: 2\n');
});

test('parameters without a section come first', () => {
  const grouped = sections([{ section: 'B' }, {}, { section: 'A' }, { section: 'B' }]);
  expect(grouped.map(([title, members]) => `${title}${members.length}`)).toEqual(['1', 'B2', 'A1']);
});

test('a summary hides passwords, including a default', () => {
  expect(displayValue({ type: 'password', defaultValue: 'secret' }, undefined)).toBe('••••••••');
});

const versions = ['1.9.0', '2.0.0', '1.10.0'].map((version) => ({ version, parameters: [{ variable: version }] }));
const template: Template = { metadata: { name: 't' }, spec: { versions } };

test.each([
  [undefined, '2.0.0'],
  ['1.X.x', '1.10.0'],
  ['v1.9.0', '1.9.0'],
  ['3.x.x', undefined],
])('the pattern %s selects %s', (pattern, expected) => {
  expect(resolveVersion(template, pattern)).toBe(expected);
  expect(parametersOf(template, pattern)[0]?.variable).toBe(expected);
});
