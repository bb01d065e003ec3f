import { expect, test } from 'vitest';
import type { AccessKey } from '@/api/resources';
import { createKeyCommand, DAY, describeScope, endingWith, keyState, NO_ACTIVITY_LABEL, sessionType } from './model';

const key = (spec: object, name = 'ci', status = {}): AccessKey => ({ metadata: { name }, spec, status });

test.each([
  [{}, {}, 'Active'],
  [{ expires: '2030-01-01T00:00:01Z' }, {}, 'Active'],
  [{ expires: '2030-01-01T00:00:00Z' }, { invalidReason: 'expired' }, 'Expired'],
  [{}, { cappedExpires: '2030-01-01T00:00:00Z', invalidReason: 'too old' }, 'Expired'],
  [{ disabled: true, expires: '2020-01-01T00:00:00Z' }, {}, 'Disabled'],
  [{}, { invalidReason: 'its creator is locked' }, 'Invalid'],
])('a key with %j and %j is %s', (spec, status, state) => {
  expect(keyState(key(spec, 'ci', status), Date.parse('2030-01-01T00:00:00Z'))).toBe(state);
});

test.each([
  [{ type: 'User' }, undefined],
  [{ type: 'Login' }, 'CLI'],
  [{ type: 'Login', binding: { browser: true } }, 'Browser'],
  [{ type: 'Link', binding: { browser: true } }, 'Sign-in link'],
  [{ type: 'Reset' }, 'Password link'],
])('the session type of %j is %s', (spec, type) => {
  expect(sessionType(key(spec))).toBe(type);
});

test.each([
  [undefined, 'Unrestricted'],
  [{ projects: [{ project: 'a' }], virtualClusters: [{ project: 'b', virtualCluster: 'c' }] }, 'a/*, b/c'],
  [{ clusters: [{ cluster: 'eu' }], proxyOnly: true }, 'cluster eu (Kubernetes API only)'],
  [{ roles: [{ role: 'vcluster' }] }, 'role vcluster'],
])('the scope %j reads %s', (scope, text) => {
  expect(describeScope(key({ scope }))).toBe(text);
});

test('revoking a key ends its descendants, but neither its parent nor its siblings', () => {
  const child = (name: string, parent: string) => key({ binding: { parent: { name: parent } } }, name);
  const all = [child('c', 'b'), child('b', 'a'), child('a', 'root'), child('sibling', 'root'), key({}, 'root')];
  expect([...endingWith(['a'], all)].sort()).toEqual(['a', 'b', 'c']);
});

test('the command has an option for each field', () => {
  const scope = { projects: [{ project: 'shop' }], virtualClusters: [{ project: 'a', virtualCluster: 'b' }] };
  const spec = { displayName: 'For CI', team: 'ops', ttl: 30 * DAY, ttlAfterLastActivity: 5400, scope };
  expect(createKeyCommand({ metadata: { name: 'ci', labels: { [NO_ACTIVITY_LABEL]: 'true' } }, spec })).toBe(
    "hanse key create ci --display-name 'For CI' --team ops --ttl 30d --idle-timeout 90m --only-project shop --only-tenant a/b --no-activity",
  );
});

test('the command never drops a restriction that the CLI cannot express', () => {
  const text = createKeyCommand(key({ scope: { clusters: [{ cluster: 'eu' }] } }));
  expect(text).toContain('create -o yaml -f -');
  expect(text).toContain('cluster: eu');
});
