import { execFileSync } from 'node:child_process';
import { expect, test } from 'vitest';
import { command, formatDuration, safeUrl } from './format';

test.each([
  [-3, '0s'],
  [59.9, '59s'],
  [60, '1m'],
  [86_399, '23h'],
  [86_400 * 400, '1y'],
])('%d seconds are shown as %s', (seconds, text) => {
  expect(formatDuration(seconds)).toBe(text);
});

test.each(['plain', '', 'two words', "it's", '$(id)`id`', 'a\nb', '~', '*', "\\'; id #"])(
  'a shell reads %j as one argument',
  (word) => {
    expect(execFileSync('sh', ['-c', command('printf', '[%s]', word)], { encoding: 'utf8' })).toBe(`[${word}]`);
  },
);

test.each(['a\u0015id\r', '\u001b[201~\u0003id\n', 'a\u007f\t\u009b1'])(
  'a command has no control character that a terminal would read as a key: %j',
  (word) => {
    const text = command('printf', '[%s]', word);
    expect(text).not.toMatch(/[^\P{Cc}\n]/u);
    expect(execFileSync('sh', ['-c', text], { encoding: 'utf8' })).toBe(`[${word}]`);
  },
);

test('a backslash is outside the quotes, where fish reads it as other shells do', () => {
  expect(command('a\\')).toBe(String.raw`'a'\\''`);
});

test.each(['javascript:alert(1)', ' javascript:alert(1)', 'data:text/html,x', '//example.com', '/ui'])(
  '%s is not linked',
  (url) => {
    expect(safeUrl(url)).toBeUndefined();
  },
);
