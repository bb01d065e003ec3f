import { expect, test } from 'vitest';
import { withValue } from '../create-tenant/parameters';
import {
  destinationOf,
  destinationPath,
  newerVersion,
  parameterText,
  phaseOf,
  withApp,
  withParameters,
  withVersion,
  type App,
  type AppInstance,
} from './model';

const APP: App = {
  metadata: { name: 'cache' },
  spec: {
    versions: [
      { version: '1.0.0', parameters: [{ variable: 'image.tag' }, { variable: 'size' }] },
      { version: '2.0.0', parameters: [{ variable: 'size' }] },
    ],
  },
};

function instance(spec: AppInstance['spec'], name = 'mine'): AppInstance {
  return { metadata: { name, namespace: 'p-shop', generation: 2 }, spec };
}

test.each([
  ['virtualCluster', '/tenants/shop/dev/apps'],
  ['space', '/spaces/shop/dev/apps'],
  ['cluster', '/clusters/dev/apps'],
])('the destination %s has the page %s', (kind, path) => {
  expect(destinationPath(destinationOf(instance({ destination: { [kind]: { name: 'dev' } } }))!)).toBe(path);
});

test.each([
  ['1.0.0', '2.0.0'],
  ['1.x.x', '2.0.0'],
  ['2.0.0', undefined],
  [undefined, undefined],
])('an instance of version %s is offered %s', (version, newer) => {
  expect(newerVersion(instance({ templateRef: { name: 'cache', version } }), APP)).toBe(newer);
});

test('an instance is ready only if its status describes the current spec', () => {
  const phase = (observedGeneration: number) =>
    phaseOf({ ...instance({}), status: { phase: 'Ready', observedGeneration } });
  expect([phase(1), phase(2)]).toEqual(['Pending', 'Ready']);
});

test('editing one parameter keeps the text of the others', () => {
  const stored = instance({ parameters: { 'image.tag': '1.10' } });
  const edited = withParameters(stored, withValue(parameterText(stored), 'size', '3'));
  expect(edited.spec?.parameters).toEqual({ image: { tag: '1.10' }, size: 3 });
});

test('another version drops the parameters that it lacks, and going back restores them', () => {
  const stored = instance({
    templateRef: { name: 'cache', version: '1.0.0' },
    parameters: { 'image.tag': 'a', size: 3 },
  });
  const upgraded = withVersion(stored, stored, APP, '2.0.0');
  expect(upgraded.spec?.parameters).toEqual({ size: 3 });
  expect(withVersion(upgraded, stored, APP, '1.0.0')).toEqual(stored);
});

test.each([
  ['', 'cache'],
  ['old', 'cache'],
  ['mine', 'mine'],
])('choosing an app turns the name %j into %j', (before, after) => {
  const draft = instance({ templateRef: { name: 'old' }, parameters: { size: 3 } }, before);
  expect(withApp(draft, APP)).toEqual(instance({ templateRef: { name: 'cache', version: '2.0.0' } }, after));
});
