import { expect, test } from 'vitest';
import { parseLinks } from './links';

test.each<[string, string[][]]>([
  ['Argo CD = https://argo.example.com/?a=b', [['Argo CD', 'https://argo.example.com/?a=b']]],
  ['http://example.com/?a=b', [['', 'http://example.com/?a=b']]],
  ['broken\n\nDocs=https://example.com\r\n', [['Docs', 'https://example.com/']]],
  ['Run=javascript:alert(1)', []],
  ['Page=data:text/html,a', []],
  ['Local=/ui/admin', []],
  ['Bank=https://bank.example@evil.example', []],
])('the links of %j', (text, expected) => {
  expect(parseLinks(text).map(({ name, url }) => [name, url])).toEqual(expected);
});

test('the number of links is limited', () => {
  expect(parseLinks('https://example.com\n'.repeat(100))).toHaveLength(20);
});
