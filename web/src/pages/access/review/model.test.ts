import { expect, test } from 'vitest';
import { checkCommand, describeCheck, parseCheck, resourceAttributes } from './model';

test.each([
  [{}, 'create tenant clusters in project shop', 'create tenant --project shop', 'p-shop'],
  [{ verb: 'use', name: ' a ', project: 'b' }, 'use tenant cluster a in project b', 'use tenant/a --project b', 'p-b'],
  [
    { verb: 'update', kind: 'project', name: 'shop', project: 'b', subresource: 'quotas' },
    'update quotas of project shop',
    'update project/shop --subresource quotas',
    undefined,
  ],
])('%j asks who may %s', (params, text, words, namespace) => {
  const check = parseCheck(params, 'shop');
  expect(describeCheck(check)).toBe(text);
  expect(checkCommand('who-can', check)).toBe(`hanse auth who-can ${words}`);
  expect(resourceAttributes(check).namespace).toBe(namespace);
});
