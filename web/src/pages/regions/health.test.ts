import { describe, expect, test } from 'vitest';
import type { Region, StoreGroup } from '@/api/resources';
import { summarizeRegions } from './health';
import { formatRoundTrip, regionLinks } from './links';
import { preferenceChanges } from './preference';
import { servers } from './testing';

describe('summarizeRegions', () => {
  test('a lost store group counts although all servers respond', () => {
    const lost = { metadata: { name: 'us-local' }, status: { established: true } } as StoreGroup;
    expect(summarizeRegions(servers('ap:v eu:L'), [], [lost])).toMatchObject({
      state: 'Degraded',
      problems: [{ kind: 'GroupNotReady', name: 'us-local', text: 'Store group us-local is not ready.' }],
    });
  });

  test.each([
    ['eu-1', true],
    ['gone-1', false],
  ])('a lost store group with the voter %s says whether that responds', (voter, votersRespond) => {
    const lost = { metadata: { name: 'g' }, spec: { region: 'eu', voters: [voter] }, status: { established: true } };
    const { problems } = summarizeRegions(servers('eu:L'), [], [lost as StoreGroup]);
    expect(problems).toMatchObject([{ region: 'eu', votersRespond }]);
  });

  test.each([
    ['eu:L', 'Healthy', 0, 0, 'eu'],
    ['eu:Lvv', 'Healthy', 1, 0, 'eu'],
    ['eu:L us:v', 'Healthy', 0, 0, 'eu us'],
    ['ap:v eu:L us:v', 'Healthy', 1, 1, ''],
    ['ap:x eu:L us:v', 'Degraded', 0, 0, 'eu us'],
    ['ap:x eu:L us:x', 'No quorum', 0, 0, ''],
    ['ap:v eu:v us:x', 'No leader', 0, 0, 'ap eu'],
    ['ap:v eu:Lv us:vv', 'Healthy', 2, 1, ''],
    ['ap:x eu:Lv us:vv', 'Degraded', 1, 0, 'eu us'],
    ['ap:v eu:Lvv us:v', 'Healthy', 2, 0, 'eu'],
    ['ap:v eu:Lv us:v', 'Healthy', 1, 0, 'eu'],
    ['ap:vvv eu:Lvv us:vvv', 'Healthy', 4, 1, ''],
    ['af:v ap:v eu:L sa:v us:v', 'Healthy', 2, 2, ''],
    ['af:x ap:v eu:L sa:v us:v', 'Degraded', 1, 1, ''],
    ['af:l ap:v eu:L sa:l us:v', 'Healthy', 1, 1, ''],
    ['ap:xl eu:Ll us:xl', 'No quorum', 0, 0, ''],
  ])(
    '%s is %s, and survives %i servers or %i regions',
    (description, state, serverFailures, regionFailures, critical) => {
      const criticalRegions = critical.split(' ').filter(Boolean);
      expect(summarizeRegions(servers(description))).toMatchObject({
        state,
        quorum: { serverFailures, regionFailures, criticalRegions },
      });
    },
  );

  test.each([
    ['ap:v eu:Lv us:vv', 'The quorum survives the loss of any 2 servers or any 1 region.'],
    ['ap:v eu:Lvv us:v', 'The quorum survives the loss of any 2 servers, but not of region eu.'],
    ['ap:x eu:L us:v', 'The quorum survives no further failure.'],
    ['ap:x eu:v us:x', 'This server accepts no writes: it reaches 1 voter and needs 2.'],
  ])('the headline of %s', (description, headline) => {
    expect(summarizeRegions(servers(description)).headline).toBe(headline);
  });

  test('each problem is reported once, and a region without servers is none', () => {
    const { regions, problems } = summarizeRegions(servers('ap:xx eu:Lvv sa:b us:vx'), [{ metadata: { name: 'lab' } }]);
    expect(regions.map(({ state }) => state)).toEqual(['Down', 'Healthy', 'No servers', 'Degraded', 'Degraded']);
    expect(problems.map(({ text }) => text)).toEqual([
      'Region ap is down.',
      'Server us-2 does not respond.',
      'Server sa-1 is 5,000 entries behind.',
    ]);
  });

  test.each([
    [['us-1'], 'Store group local stops without 1 of its servers.'],
    [['us-1', 'us-2', 'us-3'], 'Store group local stops without region us.'],
  ])('a store group on %s has a leader and a margin of its own', (voters, text) => {
    const all = servers('us:vll eu:L ap:v');
    all[0]!.status!.replicas = [{ group: 2, name: 'local', voters }];
    all[0]!.status!.groups!.push({ group: 2, role: 'Leader' });
    const summary = summarizeRegions(all);
    expect(summary.headline).toContain(text);
    expect(summary.servers.find(({ name }) => name === 'us-1')?.leadsAll).toEqual(['local']);
  });

  test('of two servers that claim to lead a group, the later term wins', () => {
    const all = servers('ap:L eu:L us:v');
    all[1]!.status!.groups![1]!.term = 3;
    all[0]!.status!.groups![0]!.term = 3;
    const { leaders } = summarizeRegions(all);
    expect([leaders.management?.name, leaders.tenants?.name]).toEqual(['ap-1', 'eu-1']);
  });
});

test('a link has the fastest round trip in either direction, and none to a region that is down', () => {
  const { regions } = summarizeRegions(servers('us:vv eu:Lv ap:x'), [{ metadata: { name: 'lab' } }]);
  expect(regionLinks(regions)).toEqual([
    { from: 'ap', to: 'eu', microseconds: undefined },
    { from: 'ap', to: 'us', microseconds: undefined },
    { from: 'eu', to: 'us', microseconds: 80_000 },
  ]);
});

test.each([
  [20, '0.1 ms'],
  [2721, '2.7 ms'],
  [9970, '10 ms'],
  [181_600, '182 ms'],
])('%i microseconds are %s', (microseconds, text) => {
  expect(formatRoundTrip(microseconds)).toBe(text);
});

test('a leader preference leaves its old region first, and the other group stays', () => {
  const regions: Region[] = [
    { metadata: { name: 'ap' } },
    { metadata: { name: 'eu' }, spec: { leaderPreference: ['management', 'tenants'] } },
  ];
  const changes = (chosen?: string) =>
    preferenceChanges(regions, 'tenants', chosen).map(({ region, groups }) => `${region.metadata.name}=${groups}`);
  expect(changes('ap')).toEqual(['eu=management', 'ap=tenants']);
  expect(changes('eu')).toEqual([]);
  expect(changes()).toEqual(['eu=management']);
});

test('a region that is cut off is not called down', () => {
  const ap = { metadata: { name: 'ap' }, status: { cutOffSince: '2040-06-01T00:00:00Z' } };
  const { problems } = summarizeRegions(servers('ap:x eu:L us:v'), [ap]);
  expect(problems.map(({ text }) => text)).toEqual([expect.stringMatching(/^Region ap is cut off since .*2040/)]);
});
