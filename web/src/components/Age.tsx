import { formatDuration } from '@/lib/format';
import { Store, useStore } from '@/lib/store';

/** A tick that all ages share, so that a table needs only one timer. */
const tick = new Store(Date.now());
setInterval(() => tick.set(Date.now()), 1000);

/** Returns the current time in milliseconds, and renders again every second. */
export function useNow(): number {
  return useStore(tick);
}

/**
 * The time since (or until) an RFC 3339 timestamp, such as `3h`. With `relative`, it reads `3h ago` or `in 3h`.
 */
export function Age({ time, relative }: { time: string | null | undefined; relative?: boolean }) {
  const now = useNow();
  const date = new Date(time ?? Number.NaN);
  if (Number.isNaN(date.getTime())) return <None />;

  const seconds = (now - date.getTime()) / 1000;
  // The clocks of the browser and the server differ slightly.
  const isFuture = seconds < -5;
  const duration = formatDuration(isFuture ? -seconds : seconds);

  let text = duration;
  if (relative) text = isFuture ? `in ${duration}` : `${duration} ago`;
  return (
    <time dateTime={date.toISOString()} title={date.toString()}>
      {text}
    </time>
  );
}

/** The placeholder for a missing value. */
export function None() {
  return <span style={{ color: 'var(--text-muted)' }}>–</span>;
}
