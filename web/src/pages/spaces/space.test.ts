import { expect, test } from 'vitest';
import { SPACES, type Space, type Template } from '@/api/resources';
import { tenantAction, tenantCommand, tenantPath } from '../tenant/tenant';
import { countByTemplate, withTemplate } from './space';

const SPACE: Space = {
  kind: 'SpaceInstance',
  metadata: { name: 'dev', namespace: 'p-shop' },
  spec: { description: 'kept', templateRef: { name: 'team' }, parameters: 'pods: 3\ncpu: 2\n' },
};

function template(name: string): Template {
  const versions = ['1.9.0', '1.10.0'].map((version) => ({ version, parameters: [{ variable: 'pods' }] }));
  return { metadata: { name }, spec: { versions } };
}

test('a space is never taken for the tenant cluster of the same name', () => {
  expect(tenantAction('delete', SPACE).resource).toBe(SPACES);
  expect(tenantCommand('delete', SPACE)).toBe('hanse space delete dev --project shop');
  expect(tenantPath(SPACE)).toBe('/spaces/shop/dev');
});

test.each([
  ['team', '1.9.0', { templateRef: { name: 'team', version: '1.9.0' }, parameters: 'pods: 3\n' }],
  ['other', undefined, { templateRef: { name: 'other', version: '1.10.0' } }],
  [undefined, undefined, { template: {} }],
])('choosing the template %s at %s keeps only what applies', (name, version, spec) => {
  expect(withTemplate(SPACE, name ? template(name) : undefined, version).spec).toEqual({
    description: 'kept',
    ...spec,
  });
});

test('a template counts its spaces, apart from those that are being deleted', () => {
  const space = (template: string, deletionTimestamp?: string): Space => ({
    metadata: { name: 'dev', deletionTimestamp },
    spec: { templateRef: { name: template } },
  });
  const spaces = [space('a'), space('a'), space('b', '2027-01-01T00:00:00Z'), { metadata: { name: 'inline' } }];
  expect([...countByTemplate(spaces)]).toEqual([['a', 2]]);
});
