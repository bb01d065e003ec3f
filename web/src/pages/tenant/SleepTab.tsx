import { Autocomplete } from '@mantine/core';
import type { Tenant } from '@/api/resources';
import { Age } from '@/components/Age';
import { ObjectForm } from '@/components/editor/ObjectForm';
import { useEditor } from '@/components/editor/useEditor';
import { Card, Facts, type Fact } from '@/components/Page';
import { sentence } from '@/lib/format';
import { scheduleSuggestions } from '../definition/fields';
import { DurationSelect } from './DurationSelect';
import { autoSleepFlags, describeSchedule, isLocked, SLEEP_SETTINGS, sleepConfig, type SleepSetting } from './sleep';
import { annotation, isSpace, kindOf, nounOf, tenantCommand } from './tenant';

const LIMITS = [10, 30, 60, 120, 240, 480, 1440, 4320].map((minutes) => minutes * 60);
const TIME_ZONES = Intl.supportedValuesOf('timeZone');
const CRON_HELP = 'Cron format: minute, hour, day, month, weekday';
const WAKERS: Record<string, string | undefined> = { Schedule: 'its schedule', Http: 'an HTTP request' };

export function SleepTab({ tenant }: { tenant: Tenant }) {
  const editor = useEditor(kindOf(tenant), tenant);

  const source = tenant.spec?.templateRef?.name ? 'The template' : 'The vcluster.yaml';
  const field = (setting: SleepSetting, describe: (value: string) => string) => {
    const bound = editor.text(annotation(SLEEP_SETTINGS[setting].annotation));
    if (!isLocked(tenant, setting)) return { ...bound, description: describe(bound.value) };

    const value = String(sleepConfig(tenant).spec?.[setting] ?? '');
    const description = value ? `${source} sets this.` : `${source} controls sleep, so this cannot be set.`;
    return { ...bound, value, disabled: true, description };
  };

  const explain = (cron: string) => `${sentence(describeSchedule(cron) ?? CRON_HELP)}.`;
  const cli = isSpace(tenant)
    ? undefined
    : tenantCommand('auto-sleep', tenant, ...autoSleepFlags(editor.original, editor.draft));

  return (
    <>
      <Card title="Activity">
        <Facts inline facts={activity(tenant)} />
      </Card>
      <Card
        title="Automatic sleep"
        description={`A sleeping ${nounOf(tenant)} keeps its API objects, and the next request wakes it.`}
      >
        <ObjectForm editor={editor} cli={cli} defaultView={cli && 'CLI'}>
          <DurationSelect
            label="Sleep after inactivity"
            choices={LIMITS}
            {...field('sleepAfter', () => 'Watches, health checks and this page do not count as activity.')}
          />
          <Autocomplete
            label="Sleep schedule"
            placeholder="None"
            {...scheduleSuggestions('0 20 * * 1-5', '0 20 * * *', '0 18 * * 5')}
            {...field('sleepSchedule', explain)}
          />
          <Autocomplete
            label="Wake schedule"
            placeholder="None"
            {...scheduleSuggestions('0 7 * * 1-5', '0 7 * * *', '0 7 * * 1')}
            {...field('wakeupSchedule', explain)}
          />
          <Autocomplete
            label="Time zone"
            placeholder="UTC"
            data={TIME_ZONES}
            limit={30}
            {...field('timezone', () => 'Applies to both schedules.')}
          />
        </ObjectForm>
      </Card>
    </>
  );
}

export function LastActivity({ tenant }: { tenant: Tenant }) {
  const { lastActivity, lastActivityInfo } = tenant.status?.sleep ?? {};
  if (!lastActivity) return 'Never';
  return (
    <>
      <Age time={lastActivity} relative />
      {lastActivityInfo?.subject && ` by ${lastActivityInfo.subject}`}
      {lastActivityInfo?.http && ' by an HTTP request'}
    </>
  );
}

function activity(tenant: Tenant): Fact[] {
  const { sleepingSince, lastWake, scheduledSleep, scheduledWakeup } = tenant.status?.sleep ?? {};
  const { sleptLastSevenDays = 0, sleptLastThirtyDays = 0 } = sleepConfig(tenant).status ?? {};

  const waker = WAKERS[lastWake?.cause ?? ''] ?? lastWake?.user;
  const http = tenant.status?.conditions?.find(({ type }) => type === 'HTTPTrafficTracked');
  const woken = lastWake && (
    <>
      <Age time={lastWake.time} relative />
      {waker && ` by ${waker}`}
    </>
  );

  return [
    [
      'State',
      sleepingSince ? (
        <>
          Asleep for <Age time={sleepingSince} />
        </>
      ) : (
        'Awake'
      ),
    ],
    ['Last used', <LastActivity key="activity" tenant={tenant} />],
    ['Last woken', woken],
    ['HTTP requests', http?.message && `${sentence(http.message)}.`],
    ['Scheduled sleep', <Age key="sleep" time={scheduledSleep} relative />],
    ['Scheduled wake', <Age key="wake" time={scheduledWakeup} relative />],
    ['Asleep (7 days)', `${sleptLastSevenDays}%`],
    ['Asleep (30 days)', `${sleptLastThirtyDays}%`],
  ];
}
