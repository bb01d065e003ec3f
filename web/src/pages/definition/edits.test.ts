import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { expect, test } from 'vitest';
import { getIn } from '@/lib/json';
import { parseYamlMapping } from '@/lib/yaml';
import { writeSetting } from '../templates/templatedYaml';
import { addPool, otherRequirements, poolPaths, readAllowed, removePool, writeAllowed } from './edits';

const POOL = ['privateNodes', 'autoNodes', 0, 'dynamic', 0];

test('the first pool turns private nodes on, and the last one takes its provider with it', () => {
  const one = addPool('# Kept\nunknown: 1\n', 'aws', 'dynamic') ?? '';
  const three = addPool(addPool(one, 'aws', 'static') ?? '', 'gcp', 'dynamic') ?? '';
  expect(parseYamlMapping(three).privateNodes).toEqual({
    enabled: true,
    autoNodes: [
      { provider: 'aws', dynamic: [{ name: 'workers' }], static: [{ name: 'workers-2', quantity: 1 }] },
      { provider: 'gcp', dynamic: [{ name: 'workers-3' }] },
    ],
  });
  let rest = three;
  for (let left = 3; left > 0; left--) rest = removePool(rest, poolPaths(rest)[0] ?? []) ?? '';
  expect(rest).toBe('# Kept\nunknown: 1\nprivateNodes:\n  enabled: true\n');
});

test('edits that are taken back leave the template gpu as it was written', () => {
  const file = readFileSync(
    join(import.meta.dirname, '../../../../cli/src/commands/fleet/up/templates/gpu.yaml'),
    'utf8',
  );
  const [source = ''] = /^( +)privateNodes:\n(\1.*\n)+/m.exec(file) ?? [];
  const values = source.replaceAll(new RegExp(`^ {${source.search(/\S/)}}`, 'gm'), '');
  expect(values).toContain('{{ .Values.gpus');
  const selected = writeAllowed(values, POOL, 'model', ['a100', 'h100']) ?? '';
  const edited = addPool(writeSetting(selected, [...POOL, 'limits', 'cpu'], 64) ?? '', 'simulated', 'static') ?? '';
  expect(readAllowed(edited, POOL, 'model')).toEqual({ texts: ['a100', 'h100'] });
  const single = removePool(edited, poolPaths(edited)[1] ?? []) ?? '';
  expect(writeAllowed(writeSetting(single, [...POOL, 'limits', 'cpu'], '') ?? '', POOL, 'model', [])).toBe(values);
});

test('a field changes only the requirement that allows values of its property', () => {
  const source = `privateNodes:
  autoNodes:
    - dynamic:
        - nodeTypeSelector:
            - {property: model, operator: NotIn, values: [t4]}
            - {property: model, value: l4} # cheap
`;
  expect(readAllowed(source, POOL, 'model').texts).toEqual(['l4']);
  expect(otherRequirements(source, POOL, ['model'])).toBe(1);
  const edited = writeAllowed(source, POOL, 'model', ['l4', 'h100']) ?? '';
  expect(edited).toContain('# cheap');
  expect(getIn(parseYamlMapping(edited), [...POOL, 'nodeTypeSelector'])).toEqual([
    { property: 'model', operator: 'NotIn', values: ['t4'] },
    { property: 'model', values: ['l4', 'h100'] },
  ]);
});
