import { useEffect, useState } from 'react';
import { ApiError, readChunks, send } from '@/api/client';
import { connection, delay, retryDelay } from '@/api/connection';
import { useStore } from '@/lib/store';
import { LogBuffer, type LogLine } from './buffer';

/** New lines are collected for this long, so that a burst causes one render. */
const BATCH_MS = 100;

export interface LogState {
  lines: LogLine[];
  status: 'loading' | 'streaming' | 'ended' | 'retrying' | 'failed';
  error?: ApiError;
}

const LOADING: LogState = { lines: [], status: 'loading' };

/** Reads a log until it ends. After a failure that may pass, it starts again and replaces the lines. */
async function read(url: string, timestamped: boolean, signal: AbortSignal, report: (state: LogState) => void) {
  let buffer = new LogBuffer(timestamped);
  let batch: ReturnType<typeof setTimeout> | undefined;
  const publish = (status: LogState['status'], error?: ApiError) => {
    clearTimeout(batch);
    batch = undefined;
    if (!signal.aborted) report({ lines: buffer.lines(), status, error });
  };

  for (let failures = 0; !signal.aborted; failures++) {
    try {
      const response = await send(url, { signal });
      buffer = new LogBuffer(timestamped);
      batch = setTimeout(publish, BATCH_MS, 'streaming');
      for await (const chunk of readChunks(response)) {
        buffer.push(chunk);
        batch ??= setTimeout(publish, BATCH_MS, 'streaming');
      }
      return publish('ended');
    } catch (thrown) {
      const error = ApiError.from(thrown);
      // 409 means that the tenant cluster is asleep, which this server may believe for a moment after it has woken.
      const isPermanent = error.code >= 400 && error.code < 500 && ![409, 429].includes(error.code);
      if (isPermanent) return publish('failed', error);
      publish('retrying', error);
    }

    await delay(retryDelay(failures + 2));
  }
}

/** Returns the lines of the log at `url` as they arrive, and a function that reads it again. */
export function useLog(url: string, timestamped: boolean): [LogState, () => void] {
  const [attempt, setAttempt] = useState(0);
  const [latest, setLatest] = useState<{ key: string; state: LogState }>();
  // A stream from a server that vanished never ends by itself.
  const lost = useStore(connection).state === 'lost';

  const key = `${attempt} ${url}`;
  useEffect(() => {
    if (lost) return undefined;
    const abort = new AbortController();
    void read(url, timestamped, abort.signal, (state) => setLatest({ key, state }));
    return () => abort.abort();
  }, [key, url, timestamped, lost]);

  const state = latest?.key === key ? latest.state : LOADING;
  return [lost ? { ...state, status: 'retrying' } : state, () => setAttempt(attempt + 1)];
}
