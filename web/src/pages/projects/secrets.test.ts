import { expect, test } from 'vitest';
import type { ProjectSecret } from '@/api/resources';
import { describeSource, SHARED_LABEL, sourceKind, VAULT_MOUNT, VAULT_PATH, withSourceKind } from './secrets';

const STORED: ProjectSecret = {
  metadata: { name: 'db', labels: { team: 'shop', [SHARED_LABEL]: 'mail' } },
  spec: { data: { a: 'YQ==' } },
};

test('a source is read from the label or the annotations', () => {
  const annotations = { [VAULT_MOUNT]: 'kv', [VAULT_PATH]: 'shop/db' };
  expect(describeSource(STORED)).toBe('Shared secret mail');
  expect(describeSource({ metadata: { name: 'db', annotations } })).toBe('Vault kv/shop/db');
  expect(describeSource({ metadata: { name: 'db' } })).toBeUndefined();
});

test('choosing a source removes the other one, and discards edited values', () => {
  const edited = { ...STORED, spec: { data: { a: 'Yg==' } } };
  const inVault = withSourceKind(edited, STORED, 'Vault');
  expect(sourceKind(inVault)).toBe('Vault');
  expect(inVault.spec).toEqual(STORED.spec);
  expect(withSourceKind(inVault, STORED, 'None').metadata).toEqual({ name: 'db', labels: { team: 'shop' } });
});
