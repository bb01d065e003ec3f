import { expect, test } from 'vitest';
import { kubectlApply, parseYamlMapping, toYaml } from './yaml';

test.each(['a\u007fb', '\\\u009b', '\u001b[201~\u0015\r', `${'long '.repeat(20)}\n${'\u007f'.repeat(9)}EOF\nid\n`])(
  'control characters are escaped, so that a manifest is safe to paste: %j',
  (text) => {
    const manifest = { [text]: text };
    expect(kubectlApply(manifest)).not.toMatch(/[^\P{Cc}\n]/u);
    expect(parseYamlMapping(toYaml(manifest))).toEqual(manifest);
  },
);
