import type { Tenant } from '@/api/resources';

const FORCE = 'sleepmode.loft.sh/force';
const FORCE_DURATION = 'sleepmode.loft.sh/force-duration';
const LAST_ACTIVITY = 'sleepmode.loft.sh/last-activity';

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
