import { expect, test } from 'vitest';
import { readSetting, writeSetting } from './templatedYaml';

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
