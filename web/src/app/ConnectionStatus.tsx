import { useDebouncedValue } from '@mantine/hooks';
import { WifiOff } from 'lucide-react';
import { lazy, Suspense } from 'react';
import { connection } from '@/api/connection';
import { watchInterrupted } from '@/api/live';
import type { Tone } from '@/components/Badge';
import { useStore } from '@/lib/store';
import classes from './Shell.module.css';

// The script cannot be loaded if the server is gone, which the page already says.
const RegionReport = lazy(() => import('./RegionReport').catch(() => ({ default: () => null })));

/** The region's own view of its tenant clusters, if it is cut off. */
export function OwnRegion() {
  return (
    <Suspense>
      <RegionReport />
    </Suspense>
  );
}

export interface Status {
  label: string;
  tone: Tone;
  /** Name of the server that the page is connected to. */
  server?: string;
  /** Explanation of why the page may be out of date. */
  problem?: string;
}

/** Returns whether the page shows current data. It is live only if the heartbeat and all its watches are. */
export function useConnectionStatus(): Status {
  const { state, server, region, staleSince } = useStore(connection);
  const interrupted = useStore(watchInterrupted);
  // A watch that resumes at once is not worth a banner.
  const [stillInterrupted] = useDebouncedValue(interrupted, 1000);

  if (state === 'connecting') return { label: 'Connecting', tone: 'neutral' };

  const age = `This page shows data from ${new Date(staleSince ?? 0).toLocaleString()}.`;
  if (state === 'lost') {
    const problem = `The connection to ${server ? `server ${server}` : 'Hanse'} was lost. Reconnecting… ${age}`;
    return { label: 'Reconnecting', tone: 'danger', problem };
  }

  if (state === 'no-quorum') {
    const cause = `Region ${region} is cut off, or the other servers are down.`;
    const problem = `Server ${server} has no contact with a quorum and cannot save changes. ${cause} ${age}`;
    return { label: 'Stale', tone: 'warning', server, problem };
  }

  if (!interrupted) return { label: 'Live', tone: 'success', server };
  const problem = stillInterrupted
    ? 'Live updates are interrupted, so this page may be out of date. Retrying…'
    : undefined;
  return { label: 'Catching up', tone: 'warning', server, problem };
}

export function ConnectionBanner({ status }: { status: Status }) {
  if (!status.problem) return null;
  return (
    <div role="alert" className={classes.banner} data-tone={status.tone}>
      <WifiOff size={15} aria-hidden />
      {status.problem}
    </div>
  );
}

export function ConnectionIndicator({ status }: { status: Status }) {
  return (
    <div role="status" aria-label="Connection" className={classes.connection} data-tone={status.tone}>
      <span className={classes.dot} />
      <span>{status.label}</span>
      {status.server && <span className={classes.server}>via {status.server}</span>}
    </div>
  );
}
