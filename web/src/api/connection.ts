import { Store } from '@/lib/store';
import { readLines, send, sessionEnded } from './client';

/** Time without a heartbeat after which the server counts as lost. It sends one every two seconds. */
const HEARTBEAT_TIMEOUT_MS = 7000;

/** The state of the connection to the server that the load balancer chose. */
export interface Connection {
  /** `no-quorum` means that the server responds, but is cut off from the others. */
  state: 'connecting' | 'live' | 'no-quorum' | 'lost';
  server?: string;
  region?: string;
  /** Last time at which the data was known to be current, in milliseconds since the epoch. Unset while live. */
  staleSince?: number;
}

interface Heartbeat {
  server: string;
  region: string;
  quorum: boolean;
  staleSeconds: number;
}

export const connection = new Store<Connection>({ state: 'connecting' });

/** Returns the delay before a retry: exponential up to five seconds, with jitter. */
export function retryDelay(failures: number): number {
  return Math.min(250 * 2 ** failures, 5000) * (0.5 + Math.random() / 2);
}

export function delay(milliseconds: number): Promise<void> {
  return new Promise((resolve) => setTimeout(resolve, milliseconds));
}

function record({ server, region, quorum, staleSeconds }: Heartbeat): void {
  const previous = connection.get();
  const state = quorum ? 'live' : 'no-quorum';
  if (previous.state === state && previous.server === server) return;
  const staleSince = quorum ? undefined : (previous.staleSince ?? Date.now() - staleSeconds * 1000);
  connection.set({ state, server, region, staleSince });
}

/** Reads heartbeats until the stream fails, ends or falls silent. Returns the time of the last one. */
async function readHeartbeats(): Promise<number | undefined> {
  const abort = new AbortController();
  let timer = setTimeout(() => abort.abort(), HEARTBEAT_TIMEOUT_MS);
  let last: number | undefined;

  try {
    for await (const line of readLines(await send('/heartbeat', { signal: abort.signal }))) {
      clearTimeout(timer);
      timer = setTimeout(() => abort.abort(), HEARTBEAT_TIMEOUT_MS);
      record(JSON.parse(line) as Heartbeat);
      last = Date.now();
    }
  } catch {
    // Every failure has the same remedy, which is to connect again.
  }

  clearTimeout(timer);
  return last;
}

/** Keeps `connection` up to date until the session ends. A quiet watch alone cannot tell that its server is gone. */
export async function monitorConnection(): Promise<void> {
  for (let failures = 0; !sessionEnded.get(); failures++) {
    const last = await readHeartbeats();
    if (last !== undefined) failures = 0;
    const previous = connection.get();
    if (previous.state !== 'lost') {
      connection.set({ ...previous, state: 'lost', staleSince: previous.staleSince ?? last ?? Date.now() });
    }
    await delay(retryDelay(failures));
  }
}
