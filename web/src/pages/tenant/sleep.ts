import type { Tenant } from '@/api/resources';
import { formatDuration, plural } from '@/lib/format';

const FORCE = 'sleepmode.loft.sh/force';
const FORCE_DURATION = 'sleepmode.loft.sh/force-duration';
const LAST_ACTIVITY = 'sleepmode.loft.sh/last-activity';

/** What the user confirms before a space sleeps. */
export const SPACE_SLEEP_EFFECT = 'Its pods are deleted. Only those with a controller return when it wakes.';

/** A merge patch of annotations. */
type Annotations = Record<string, string | null>;

/** Returns the annotations that put a tenant cluster to sleep. See `sleepTenant` for `seconds`. */
export function sleepAnnotations({ metadata }: Tenant, seconds?: number): Annotations {
  if (seconds === undefined) return { [FORCE]: 'true', [FORCE_DURATION]: null };
  // Only a changed value starts the duration again.
  const isRepeated = seconds > 0 && metadata.annotations?.[FORCE_DURATION] === String(seconds);
  return { [FORCE]: 'true', [FORCE_DURATION]: String(isRepeated ? seconds + 1 : seconds) };
}

/** Returns the annotations that wake a tenant cluster. `now` is in milliseconds since the epoch. */
export function wakeAnnotations({ status }: Tenant, now: number): Annotations {
  // The server ignores activity from before the sleep, and the browser's clock may be behind.
  const time = Math.max(now, Date.parse(status?.sleep?.sleepingSince ?? '') || 0);
  return { [FORCE]: null, [FORCE_DURATION]: null, [LAST_ACTIVITY]: String(Math.floor(time / 1000)) };
}

/** The settings of automatic sleep, by their names in `status.sleepModeConfig`. */
export const SLEEP_SETTINGS = {
  sleepAfter: { annotation: 'sleepmode.loft.sh/sleep-after', flag: '--after' },
  sleepSchedule: { annotation: 'sleepmode.loft.sh/sleep-schedule', flag: '--schedule' },
  wakeupSchedule: { annotation: 'sleepmode.loft.sh/wakeup-schedule', flag: '--wake-schedule' },
  timezone: { annotation: 'sleepmode.loft.sh/timezone', flag: '--timezone' },
} as const;
export type SleepSetting = keyof typeof SLEEP_SETTINGS;
export const DELETE_AFTER = 'sleepmode.loft.sh/delete-after';

/** The settings that are in effect, wherever they come from, and the percentage of time asleep. */
type SleepConfig = NonNullable<NonNullable<Tenant['status']>['sleepModeConfig']>;

export function sleepConfig({ status }: Tenant): SleepConfig {
  return status?.sleepModeConfig ?? {};
}

/** Returns true if a setting is in effect that does not come from its annotation, but from the definition. */
export function isDefined(tenant: Tenant, setting: SleepSetting | 'deleteAfter'): boolean {
  const key = setting === 'deleteAfter' ? DELETE_AFTER : SLEEP_SETTINGS[setting].annotation;
  const effective = sleepConfig(tenant).spec?.[setting];
  return effective !== undefined && String(effective) !== tenant.metadata.annotations?.[key];
}

/** Returns true if the server rejects the annotation, because it could weaken what the definition requires. */
export function isLocked(tenant: Tenant, setting: SleepSetting): boolean {
  const lockedBy: Record<SleepSetting, SleepSetting[]> = {
    sleepAfter: [],
    sleepSchedule: [],
    wakeupSchedule: ['sleepAfter', 'sleepSchedule'],
    timezone: ['sleepSchedule', 'wakeupSchedule'],
  };
  return [setting, ...lockedBy[setting]].some((other) => isDefined(tenant, other));
}

/** Returns the flags of `hanse auto-sleep` that turn one tenant cluster's settings into the other's. */
export function autoSleepFlags(from: Tenant, to: Tenant): string[] {
  return Object.values(SLEEP_SETTINGS).flatMap(({ annotation, flag }) => {
    const [before, after] = [from, to].map(({ metadata }) => String(metadata.annotations?.[annotation] ?? ''));
    if (before === after) return [];
    return [flag, flag === '--after' ? durationFlag(Number(after)) : (after ?? '')];
  });
}

const UNITS = [
  ['day', 86_400],
  ['hour', 3600],
  ['minute', 60],
] as const;

function largestUnit(seconds: number): [count: number, unit: string] {
  const [unit, size] = UNITS.find(([, length]) => seconds > 0 && seconds % length === 0) ?? ['second', 1];
  return [seconds / size, unit];
}

/** Formats seconds without rounding: `90 minutes`, `2 days`. */
export function exactDuration(seconds: number): string {
  return plural(...largestUnit(seconds));
}

/** Formats seconds for the CLI: `90m`, `2d`. */
export function durationFlag(seconds: number): string {
  const [count, unit] = largestUnit(seconds);
  return count === 0 ? '0' : `${count}${unit.charAt(0)}`;
}

const DAYS: Record<string, string> = {
  '*': 'every day',
  '1-5': 'from Monday to Friday',
  '0,6': 'on weekends',
  '6,0': 'on weekends',
};
const WEEKDAYS = ['Sunday', 'Monday', 'Tuesday', 'Wednesday', 'Thursday', 'Friday', 'Saturday'];

/** Describes a cron schedule that fires at one time of day. Returns undefined for any other. */
export function describeSchedule(cron: string): string | undefined {
  const [, minute = '', hour = '', days = ''] =
    /^([0-5]?\d) ([01]?\d|2[0-3]) \* \* ([\d*,-]+)$/.exec(cron.trim()) ?? [];
  const when = /^[0-6]$/.test(days) ? `every ${WEEKDAYS[Number(days)]}` : DAYS[days];
  return when && `at ${hour.padStart(2, '0')}:${minute.padStart(2, '0')} ${when}`;
}

/** Says why a tenant cluster sleeps, and what wakes it. `now` is in milliseconds since the epoch. */
export function describeSleep({ status }: Tenant, now: number): string {
  const { sleepType, forcedUntil } = status?.sleep ?? {};
  if (sleepType === 'inactivitySleep') return 'It was not used for a while. The next request wakes it.';
  if (sleepType === 'scheduledSleep') return 'Its schedule put it to sleep. The next request wakes it.';
  const manual = 'It was put to sleep manually.';
  if (sleepType === 'forcedDurationSleep' && !forcedUntil) return `${manual} Requests are rejected until it is woken.`;
  const left = (Date.parse(forcedUntil ?? '') - now) / 1000;
  return `${manual} ${left > 0 ? `Requests are rejected for another ${formatDuration(left)}.` : 'The next request wakes it.'}`;
}
