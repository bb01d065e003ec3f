import { expect, test } from 'vitest';
import { appendItem, readSetting, removeItem, writeSetting } from './templatedYaml';

const PATH = ['a', 'b'];

test.each([
  ['', ''],
  ['a:\n  b: 1.30\n', '1.30'],
  ['a: {b: "20"}', '20'],
  ['a:\n  b: {{ .Values.x | default "}}" }} # why\n', '{{ .Values.x | default "}}" }}'],
  ['{{ if .Values.x }}\nc: 1\n{{ end }}\na:\n  b: on\n', 'on'],
])('%j has the value %j', (source, text) => expect(readSetting(source, PATH)).toEqual({ text }));

test.each([
  'a:\n  {{- if .Values.x }}\n  b: 1\n  {{- end }}\n',
  'a: {{ .Values.x | toJson }}\n',
  'a:\n{{ .Values.x | indent 2 }}\n',
  'c: &c {b: 1}\na: *c\n',
  'a: [\n',
])('%j is locked and is never written', (source) => {
  expect(readSetting(source, PATH).locked).toBeTruthy();
  expect(writeSetting(source, PATH, 'v')).toBeUndefined();
});

test.each([
  ['', 'v', 'a:\n  b: v\n'],
  ['c: 1', '20', 'c: 1\na:\n  b: "20"\n'],
  ['# top\na:\n    b: old # why\nc: {{ .Values.c }}\n', 'v', '# top\na:\n    b: v # why\nc: {{ .Values.c }}\n'],
  ['a:\n    c: 1\nd: 2\n', '{{ .Values.b }}', 'a:\n    c: 1\n    b: {{ .Values.b }}\nd: 2\n'],
  ['a: {c: 1}\n', 'v', 'a: {b: "v", c: 1}\n'],
  ['a:\n  b: 1\n', 'x: y', 'a:\n  b: "x: y"\n'],
  ['a:\n{{- if .Values.c }}\n  c: 1\n{{- end }}\n', 'v', 'a:\n  b: v\n{{- if .Values.c }}\n  c: 1\n{{- end }}\n'],
  ['a:\n  b: 1\nc: 2\n', '', 'c: 2\n'],
  ['a:\n  b: 1 # why\n  c: 2\n', '', 'a:\n  # why\n  c: 2\n'],
  ['a:\n  b: 1\n', '{{ .Values', undefined],
])('%j with the value %j becomes %j', (source, value, expected) => {
  expect(writeSetting(source, PATH, value)).toBe(expected);
});

test.each([
  ['a:\n- b: 1 # why\n  c: 2\n', 'd', 3, 'a:\n- b: 1 # why\n  c: 2\n  d: 3\n'],
  ['a:\n  - b: 1\n  - b: 2\n', 'd', 'v', 'a:\n  - b: 1\n    d: v\n  - b: 2\n'],
  ['a: [{b: 1}]\n', 'b', 2, 'a: [{b: 2}]\n'],
  ['a:\n  - b: 1\n    c: 2\n', 'b', '', 'a:\n  - c: 2\n'],
  ['a:\n  - b: 1 # why\n    c: 2\n', 'b', '', 'a:\n  -  # why\n    c: 2\n'],
  ['a:\n  - b: 1\nc: 2\n', 'b', '', 'a:\n  - {}\nc: 2\n'],
  ['c: 2\n', 'b', 'v', undefined],
  ['a:\n{{ range .Values.x }}\n  - b: 1\n{{ end }}\n', 'b', 'v', undefined],
])('%j with %s of the first item set to %j becomes %j', (source, key, value, expected) => {
  expect(writeSetting(source, ['a', 0, key], value)).toBe(expected);
});

test.each([
  ['', 'a:\n  b:\n    - k: v\n'],
  ['a:\n  b: [] # why\nc: 1\n', 'a:\n  b: # why\n    - k: v\nc: 1\n'],
  [
    'a:\n  b:\n  - k: {{ .Values.k }}\n    m: 1\n  # next\n  c: 1',
    'a:\n  b:\n  - k: {{ .Values.k }}\n    m: 1\n  - k: v\n  # next\n  c: 1',
  ],
  ['a: {b: [1]}', 'a: {b: [1, {"k":"v"}]}'],
  ['a:\n  b:\n  {{- if .x }}\n  - 1\n  {{- end }}\n', 'a:\n  b:\n  - k: v\n  {{- if .x }}\n  - 1\n  {{- end }}\n'],
  ['a:\n  b: {{ .Values.b | toJson }}\n', undefined],
])('%j with another item becomes %j', (source, expected) => {
  expect(appendItem(source, PATH, { k: 'v' })).toBe(expected);
});

test.each([
  ['a:\n  b:\n    - k: 1\n      m: 2\n    # second\n    - k: 2\n', 0, 'a:\n  b:\n    # second\n    - k: 2\n'],
  ['a:\n  b:\n    - k: 1\nc: 1\n', 0, 'c: 1\n'],
  ['a: {b: [1, 2]}', 0, 'a: {b: [2]}'],
  ['a: {b: [1, 2]}', 1, 'a: {b: [1]}'],
  ['a:\n  b:\n    - k: 1\n      {{- if .x }}\n      m: 2\n      {{- end }}\n', 0, undefined],
  ['a:\n  b:\n    - k: 1\n{{ .Values.more | indent 6 }}\n', 0, undefined],
])('%j without item %i becomes %j', (source, index, expected) => {
  expect(removeItem(source, PATH, index)).toBe(expected);
});
