import { expect, test } from 'vitest';
import { LogBuffer, logFile, matchingLines, MAX_CHARACTERS, MAX_LINE_LENGTH, MAX_LINES } from './buffer';
import { severity, spans } from './spans';

function read(...chunks: string[]) {
  const buffer = new LogBuffer(true);
  for (const chunk of chunks) buffer.push(chunk);
  return buffer.lines();
}

const spansOf = (raw: string, filter = '') => read(raw).flatMap((line) => spans(line, filter));

test('lines are assembled from chunks, and an unfinished one is shown', () => {
  expect(read('a', 'b\r\n\nc', 'd').map(({ text }) => text)).toEqual(['ab', '', 'cd']);
});

test('the timestamp is kept apart from the text', () => {
  const lines = read('2026-01-01T00:00:00.000000000Z \u001b[31mhello\n');
  expect(logFile(lines, false)).toBe('hello\n');
  expect(logFile(lines, true)).toBe('2026-01-01T00:00:00.000000000Z hello\n');
});

test('the oldest lines are dropped', () => {
  const lines = read('x\n'.repeat(MAX_LINES + 5));
  expect([lines.length, lines[0]?.number, lines.at(-1)?.number]).toEqual([MAX_LINES, 5, MAX_LINES + 4]);
  expect(read(`${'x'.repeat(4000)}\n`.repeat(3000))).toHaveLength(MAX_CHARACTERS / 4000);
});

test('a huge line is cut, and the next one is intact', () => {
  const [huge, next] = read('x'.repeat(1e6), 'y'.repeat(1e6), '\nnext\n');
  expect(huge?.text).toBe(`${'x'.repeat(MAX_LINE_LENGTH)}… (line cut)`);
  expect(next?.text).toBe('next');
});

test.each([
  ['a\u001b[2J\u001b[1;1Hb', 'ab'],
  ['\u001b]8;;https://evil.example\u001b\\link\u001b]8;;\u0007', 'link'],
  ['\u001b]0;title', ''],
  ['a\u0008\u0000\u009b\u202eb\tc', 'ab\tc'],
  ['<img src=x onerror=alert(1)>', '<img src=x onerror=alert(1)>'],
])('%j is shown as %j', (raw, expected) => {
  expect(read(raw)[0]?.text).toBe(expected);
  expect(spansOf(raw).reduce((all, span) => all + span.text, '')).toBe(expected);
});

test.each([
  ['31', 'red'],
  ['32', 'green'],
  ['93', 'yellow'],
  ['34', 'blue'],
  ['38;5;201', 'magenta'],
  ['38;2;0;200;210', 'cyan'],
  ['30', undefined],
  ['38;2;255;255;255', undefined],
])('the color code %s is %s', (code, hue) => {
  expect(spansOf(`a\u001b[${code}mb\u001b[0mc`).map((span) => span.hue)).toEqual([undefined, hue, undefined]);
});

test('a line with very many colors becomes one span', () => {
  expect(spansOf('\u001b[31ma\u001b[32mb'.repeat(300))).toEqual([{ text: 'ab'.repeat(300) }]);
});

test('the filter is literal text, and ignores case and colors', () => {
  expect(matchingLines(read('E\u001b[1mrror (a\nfine\n'), 'error (')).toHaveLength(1);
  expect(spansOf('x A.( ab(', 'a.(').filter((span) => span.match)).toEqual([{ text: 'A.(', match: true }]);
});

test.each([
  ['E1227 00:56:45.302922 1 conn.go:339] x', 'error'],
  ['W1227 00:56:45.302922 1 conn.go:339] x', 'warning'],
  ['{"level":"ERROR"}', 'error'],
  ['level=warn msg=x', 'warning'],
  ['I1227 00:56:45.302922 no error', undefined],
])('the severity of %s is %s', (line, expected) => {
  expect(severity(line)).toBe(expected);
});
