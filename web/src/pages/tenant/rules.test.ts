import { expect, test } from 'vitest';
import type { Tenant } from '@/api/resources';
import { runtimeOf } from '@/lib/tenant';
import { renderParts, typedValues } from './preview';
import { grantsOf, withRole } from './sharing';
import { autoSleepFlags, describeSchedule, isLocked, sleepAnnotations, wakeAnnotations } from './sleep';
import { carryOver, changeCommands, selectVersion, upgradeBlocker, withChartVersion } from './upgrade';

function tenant(annotations?: Record<string, string>, rest: Omit<Tenant, 'metadata'> = {}): Tenant {
  return { metadata: { name: 'dev', namespace: 'p-shop', ...(annotations && { annotations }) }, ...rest };
}
const sleepMode = (name: string) => `sleepmode.loft.sh/${name}`;

test.each([
  [undefined, '60', null],
  [0, '0', '0'],
  [60, '30', '60'],
  [60, '60', '61'],
])('a sleep of %s seconds after one of %s sets the duration %s', (seconds, before, expected) => {
  const key = sleepMode('force-duration');
  expect(sleepAnnotations(tenant({ [key]: before }), seconds)[key]).toBe(expected);
});

test('a wake is not dated before the sleep when the clock is behind', () => {
  const asleep = tenant({}, { status: { sleep: { sleepingSince: '1970-01-01T00:01:40Z' } } });
  const times = [5000, 200_000].map((now) => wakeAnnotations(asleep, now)[sleepMode('last-activity')]);
  expect(times).toEqual(['100', '200']);
});

test.each([
  [{ sleepAfter: 60 }, { [sleepMode('sleep-after')]: '60' }, []],
  [{ sleepAfter: 60 }, {}, ['sleepAfter', 'wakeupSchedule']],
  [{ sleepSchedule: '@daily' }, {}, ['sleepSchedule', 'wakeupSchedule', 'timezone']],
])('the effective settings %j with the annotations %j lock %j', (spec, annotations, locked) => {
  const subject = tenant(annotations, { status: { sleepModeConfig: { spec } } });
  const settings = ['sleepAfter', 'sleepSchedule', 'wakeupSchedule', 'timezone'] as const;
  expect(settings.filter((setting) => isLocked(subject, setting))).toEqual(locked);
});

test('the auto-sleep command sets and removes only what changed', () => {
  const from = tenant({ [sleepMode('sleep-schedule')]: '@daily', [sleepMode('timezone')]: 'UTC' });
  const to = tenant({ [sleepMode('sleep-after')]: '5400', [sleepMode('timezone')]: 'UTC' });
  expect(autoSleepFlags(from, to)).toEqual(['--after', '90m', '--schedule', '']);
  expect(autoSleepFlags(to, from)).toEqual(['--after', '0', '--schedule', '@daily']);
});

test.each([
  ['0 20 * * 1-5', 'at 20:00 from Monday to Friday'],
  ['5 7 * * 0', 'at 07:05 every Sunday'],
  ['0 25 * * *', undefined],
  ['0 7 1 * *', undefined],
])('the schedule %s reads %s', (cron, text) => expect(describeSchedule(cron)).toBe(text));

test('changing one share leaves the others in its rule alone', () => {
  const rules = [{ users: ['ann', 'bob'], teams: ['ann'], clusterRole: 'edit' }];
  const changed = withRole(rules, grantsOf(rules)[0]!, 'view');
  const remaining = { users: ['bob'], teams: ['ann'], clusterRole: 'edit' };
  expect(changed).toEqual([remaining, { users: ['ann'], clusterRole: 'view' }]);
  expect(withRole(changed, grantsOf(changed)[2]!, undefined)).toEqual([remaining]);
});

test.each([
  ['v1.33.4', '1.34.3', undefined],
  ['v1.33.4', '1.33.10', undefined],
  ['v1.33.4', '1.33.3', 'downgrade'],
  ['v1.34.0', '1.33.9', 'downgrade'],
  ['v1.33.4', '1.35.0', 'skips a minor version'],
  [undefined, '1.20.0', undefined],
])('going from %s to %s: %s', (from, to, blocker) => expect(upgradeBlocker(from, to)).toBe(blocker));

test('a minor version selects its newest release', () => {
  expect(selectVersion(['1.33.4', '1.33.10'], '1.33.1')).toBe('1.33.10');
  expect(selectVersion(['1.33.4', '1.33.10'], '1.33', '1.33.4')).toBe('1.33.4');
  expect(selectVersion(['1.34.3', '1.33.4', '1.33.10'], 'v1.33')).toBe('1.33.10');
});

test('hanse commands are shown only if they make the whole change', () => {
  const from = tenant(undefined, { spec: { templateRef: { name: 't', version: '1.0.0' }, parameters: 'a: 1\nb: 2' } });
  const spec = { templateRef: { name: 't', version: '2.0.0' }, parameters: 'a: x y' };
  expect(changeCommands(from, tenant(undefined, { spec: { ...spec, kubernetesVersion: '1.34' } }))).toBe(
    "hanse update dev --project shop --template-version 2.0.0 --set 'a=x y' --unset b\n" +
      'hanse upgrade dev --project shop --kubernetes 1.34',
  );
  expect(changeCommands(from, tenant(undefined, { spec: { ...spec, description: 'new' } }))).toBeUndefined();
});

test('a value that one version drops returns with a version that declares it', () => {
  const stored = '# mine\na: 1\nb: 2\n';
  const a = { variable: 'a' };
  const b = { variable: 'b' };
  expect(carryOver(stored, stored, [a])).toBe('a: 1\n');
  expect(carryOver(stored, 'a: 1\n', [a, b])).toBe(stored);
  expect(carryOver(stored, 'a: 3\n', [a, b])).toBe('a: 3\nb: 2\n');
});

test('a preview gets defaults, and values of the declared type', () => {
  const declared = [
    { variable: 'quota.pods', type: 'number', defaultValue: '20' },
    { variable: 'absent', type: 'number' },
    { variable: 'on.off', type: 'boolean' },
    { variable: 'version' },
  ];
  expect(typedValues(declared, 'version: 1.30')).toBe('quota:\n  pods: 20\n"on":\n  "off": false\nversion: "1.30"\n');
});

test('a preview renders only the parts with actions', async () => {
  const source = { objects: 'a: b', access: { defaultClusterRole: '{{ "view" }}' } };
  const parts = await renderParts(source, async (text) => text.replace('{{ "view" }}', 'view').replace('a: b', 'x'));
  expect(Object.values(parts)).toEqual(['', 'a: b', 'access:\n  defaultClusterRole: view\n']);
});

test.each<[Omit<Tenant, 'metadata'>, string | undefined]>([
  [{}, undefined],
  [{ status: { runtime: 'helm' } }, 'helm'],
  [{ spec: { external: true } }, 'external'],
  [{ spec: { external: true }, status: { placement: { cluster: 'eu' }, serviceUID: '1' } }, 'external'],
])('the runtime of %j is %s', (rest, runtime) => {
  expect(runtimeOf(tenant(undefined, rest))).toBe(runtime);
});

test('the chart version goes into the inline definition, or else into its own field', () => {
  const inline = tenant(undefined, { spec: { chartVersion: '0.36.1', template: {} } });
  const templated = tenant(undefined, { spec: { chartVersion: '0.36.1', templateRef: { name: 'small' } } });
  const template = { helmRelease: { chart: { version: '0.36.2' } } };
  expect(withChartVersion(inline, '0.36.2')).toEqual({ ...tenant(), spec: { template } });
  expect(withChartVersion(inline, undefined).spec).toEqual({ template: {} });
  expect(withChartVersion(templated, '0.36.2')).toEqual(
    tenant(undefined, { spec: { ...templated.spec, chartVersion: '0.36.2' } }),
  );
  for (const from of [inline, templated]) {
    expect(changeCommands(from, withChartVersion(from, '0.36.2'))).toBe(
      'hanse upgrade dev --project shop --chart-version 0.36.2',
    );
  }
});
