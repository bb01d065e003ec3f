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

test.each(['plain', '', 'two words', "it's", '$(id)`id`', 'a\nb', '~', '*'])(
  'a shell reads %j as one argument',
  (word) => {
    expect(execFileSync('sh', ['-c', command('printf', '[%s]', word)], { encoding: 'utf8' })).toBe(`[${word}]`);
  },
);

test.each(['javascript:alert(1)', ' javascript:alert(1)', 'data:text/html,x', '//example.com', '/ui'])(
  '%s is not linked',
  (url) => {
    expect(safeUrl(url)).toBeUndefined();
  },
);
