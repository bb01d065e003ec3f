import { describe, expect, onTestFinished, test } from 'vitest';
import {
  type AuditEvent,
  collapse,
  eventName,
  isChangeByPerson,
  objectOf,
  objectPage,
  projectOf,
  sentenceText,
} from './event';
import { csv, jsonLine } from './export';
import { command, type Filter, matcher, NO_FILTER, serverQuery } from './filter';
import { AuditSearch, CHUNK, MAX_REQUESTS, type AuditApi, type Criteria } from './search';

const HOUR = 3_600_000;

function event(status: AuditEvent['status'] = {}, sequence = 7, at = 10 * HOUR): AuditEvent {
  const objectRef = { resource: 'virtualclusterinstances', namespace: 'p-shop', name: 'dev' };
  const base = { verb: 'create', user: { username: 'ann' }, objectRef, responseStatus: { code: 201 } };
  return { metadata: { name: eventName(sequence) }, spec: { sequence, at }, status: { ...base, ...status } };
}

const denied = { annotations: { 'authorization.k8s.io/decision': 'forbid' }, responseStatus: { code: 403 } };
const exec = {
  verb: 'get',
  annotations: { 'hanse.dev/target': 'tenant/shop/dev' },
  objectRef: { resource: 'pods', subresource: 'exec', namespace: 'p-other', name: 'web' },
};

test.each<[AuditEvent['status'], string]>([
  [{}, 'ann created tenant cluster dev in shop'],
  [{ ...denied, verb: 'delete' }, 'ann was not allowed to delete tenant cluster dev in shop'],
  [{ verb: 'patch', responseStatus: { code: 409 } }, 'ann failed to change tenant cluster dev in shop'],
  [{ verb: 'patch', annotations: { 'hanse.dev/action': 'sleep' } }, 'ann put to sleep tenant cluster dev in shop'],
  [exec, 'ann ran a command in pod web in shop/dev'],
  [
    { objectRef: { resource: 'virtualclusterinstances', subresource: 'namespacerestore', name: 'dev' } },
    'ann restored a namespace of tenant cluster dev',
  ],
  [{ objectRef: { resource: 'projects', name: 'shop' } }, 'ann created project shop'],
  [{ objectRef: { resource: 'nodeproviders', name: 'a' } }, 'ann created node provider a'],
  [{ objectRef: { resource: 'ingresses', name: 'a' } }, 'ann created ingress a'],
  [{ verb: 'list', objectRef: { resource: 'accesskeys' } }, 'ann listed access keys'],
  [{ verb: 'get', objectRef: { resource: 'users', subresource: 'x', name: 'b' } }, 'ann read the x of user b'],
  [{ verb: 'post', objectRef: undefined, requestURI: '/backup?a=b' }, 'ann requested /backup'],
  [{ requestURI: '/kubernetes/management/x?dryRun=All' }, 'ann created tenant cluster dev in shop (dry run)'],
  [{ verb: 'post', requestURI: '/auth/session' }, 'ann signed in'],
  [{ verb: 'delete', requestURI: '/auth/session' }, 'ann signed out'],
  [{ impersonatedUser: { username: 'bob' } }, 'ann (as bob) created tenant cluster dev in shop'],
])('an event reads as a sentence: %j', (status, expected) => {
  expect(sentenceText(event(status))).toBe(expected);
});

test('a namespace inside a cluster is not taken for a project', () => {
  expect([projectOf(event(exec)), objectOf(event(exec))]).toEqual(['shop', 'p-other/web']);
  expect(projectOf(event({ annotations: { 'hanse.dev/target': 'cluster/eu' } }))).toBe('');
});

test.each<[AuditEvent['status'], boolean]>([
  [{}, true],
  [denied, false],
  [exec, false],
  [{ ...exec, verb: 'create' }, false],
  [{ ...exec, verb: 'update', objectRef: { resource: 'configmaps' } }, false],
  [{ verb: 'wake' }, true],
  [{ annotations: { 'hanse.dev/target': 'management' } }, true],
  [{ objectRef: { resource: 'accesskeys' }, requestURI: '/users/bob' }, false],
  [{ objectRef: { resource: 'accesskeys' }, requestURI: '/ownedaccesskeys' }, true],
  [{ objectRef: { resource: 'selfsubjectaccessreviews' } }, false],
  [{ user: { username: 'system:hanse:server:eu-1' } }, false],
  [{ requestURI: '/auth/session' }, false],
  [{ requestURI: '/kubernetes/management/x?a=b&dryRun=All' }, false],
  [{ requestURI: '/kubernetes/management/x?fieldManager=?dryRun=All' }, true],
  [{ verb: 'delete', requestURI: '/kubernetes/project/shop/virtualcluster/dev/x?dryRun=All' }, true],
  [{ responseStatus: undefined }, false],
])('recent activity has only changes by people: %j', (status, expected) => {
  expect(isChangeByPerson(event(status))).toBe(expected);
});

test.each<[Partial<Filter>, boolean]>([
  [{}, true],
  [{ user: 'bob' }, true],
  [{ user: 'an' }, false],
  [{ verb: 'create' }, false],
  [{ resource: 'pods' }, true],
  [{ resource: 'pods/exec' }, true],
  [{ resource: 'exec' }, false],
  [{ project: 'shop', result: 'Succeeded' }, true],
  [{ project: 'other' }, false],
  [{ result: 'Denied' }, false],
  [{ q: 'WEB 10.1.2' }, true],
  [{ q: 'web nothing' }, false],
  [{ since: '3h' }, true],
  [{ since: '1h' }, false],
  [{ until: '1970-01-01T09:00:00Z' }, false],
  [{ since: '1h', until: '1970-01-01T10:30:00Z' }, true],
])('the filter %j matches: %s', (filter, expected) => {
  const subject = event({ ...exec, impersonatedUser: { username: 'bob' }, sourceIPs: ['10.1.2.3'] });
  expect(matcher({ ...NO_FILTER, ...filter }, 12 * HOUR)(subject)).toBe(expected);
});

test('the command quotes values and names the filters that it lacks', () => {
  expect(command({ ...NO_FILTER, since: '1h', user: "a'; rm x", result: 'Denied', project: 'shop', q: 'x' })).toEqual({
    text: String.raw`hanse audit list --project shop --since 1h --user 'a'\''; rm x' --denied`,
    omitted: ['search text'],
  });
});

test('an export carries the link of the chain, and no formula', () => {
  expect(JSON.parse(jsonLine(event(denied))).annotations).toEqual({
    'authorization.k8s.io/decision': 'forbid',
    'audit.hanse.dev/sequence': '7',
    'audit.hanse.dev/at': '36000000',
  });
  expect(csv([event({ user: { username: '=cmd("x")' } })])).toContain(`,"'=cmd(""x"")",`);
});

test.each<[AuditEvent['status'], string | undefined]>([
  [{}, '/tenants/shop/dev'],
  [exec, '/tenants/shop/dev/workloads'],
  [{ verb: 'delete' }, undefined],
  [{ objectRef: { resource: 'teams', name: 'a/b' } }, '/access/teams/a%2Fb'],
  [{ objectRef: { resource: 'teams', name: '..' } }, undefined],
])('the page of %j is %s', (status, expected) => {
  expect(objectPage(event(status))).toBe(expected);
});

test('repeated changes are merged only if they are neighbors', () => {
  const changed = event({ verb: 'patch' });
  expect(collapse([changed, changed, event(), changed]).map(({ count }) => count)).toEqual([2, 1, 1]);
});

describe('paging', () => {
  // Retention has removed the first 100 events.
  const log = Array.from({ length: 900 }, (_, index) => event({}, 101 + index, (101 + index) * 10));
  const serve =
    (events: AuditEvent[]): AuditApi['list'] =>
    async (query) => {
      const rest = events.filter(({ spec }) => spec.sequence <= Number(query.continue || Infinity));
      const items = rest.slice(-Number(query.last));
      const next = rest.at(-items.length - 1)?.spec.sequence.toString();
      return { metadata: { resourceVersion: '5', continue: next }, items, lastSequence: 1000 };
    };

  /** Starts a search whose watch delivers `added` and then stays silent. */
  function search(events: AuditEvent[], criteria: Partial<Criteria>, added: AuditEvent[] = []) {
    async function* watch() {
      yield* added.map((object) => ({ type: 'ADDED', object }));
      await new Promise(() => undefined);
    }
    const started = new AuditSearch({ list: serve(events), watch }, { matches: () => true, pageSize: 3, ...criteria });
    started.start();
    onTestFinished(() => started.stop());
    return { started, found: () => started.state.get().events.map(({ spec }) => spec.sequence) };
  }

  test('a search pages backwards without gaps while new events arrive', async () => {
    const matches = ({ spec }: AuditEvent) => spec.sequence % 200 === 0;
    const { started, found } = search(log, { matches }, [event({}, 1000), event({}, 1001), event({}, 1200)]);
    await expect.poll(found).toEqual([1200, 1000, 800, 600]);
    expect(started.state.get().older).toBe('more');
    await started.loadOlder();
    expect([found(), started.state.get().older]).toEqual([[1200, 1000, 800, 600, 400, 200], 'none']);
  });

  test('the server gets the time range, and no empty filter', () => {
    const filter = { ...NO_FILTER, q: 'x', user: 'ann', since: '1h', until: '1970-01-01T10:00:00Z' };
    const since = '1970-01-01T09:00:00.000Z';
    const until = '1970-01-01T10:00:00.000Z';
    expect(serverQuery(filter, 0)).toEqual({ user: 'ann', since, until });
  });

  test('a search that finds nothing pauses, and can go on', async () => {
    const long = Array.from({ length: CHUNK * MAX_REQUESTS }, (_, index) => event({}, index + 1));
    const { started, found } = search(long, { matches: ({ spec }) => spec.sequence === 10 });
    await expect.poll(() => started.state.get()).toMatchObject({ searching: false, events: [], older: 'more' });
    await started.loadOlder();
    expect(found()).toEqual([10]);
  });
});
