import { useEffect, useMemo } from 'react';
import { ApiError, readLines, request, send } from '@/api/client';
import { connection, delay } from '@/api/connection';
import { apiPath, AUDIT_EVENTS } from '@/api/resources';
import { useStore } from '@/lib/store';
import { AuditSearch, CHUNK, type AuditApi, type Criteria, type SearchState } from './search';

/** Interval at which the new events of a project are requested. */
const POLL_MS = 2000;

const API: AuditApi = {
  list: (query) => request(apiPath(AUDIT_EVENTS), { query }),
  async *watch({ revision: resourceVersion }, signal) {
    const query = { watch: true, allowWatchBookmarks: true, resourceVersion };
    const response = await send(apiPath(AUDIT_EVENTS), { query, signal });
    // This tells the search that the watch is open, even if no event follows.
    yield { type: 'BOOKMARK', object: { metadata: { resourceVersion } } };
    for await (const line of readLines(response)) if (line) yield JSON.parse(line);
  },
};

/** The administrator of a project may search the log but not watch it, so this watch repeats a search. */
function pollingApi(query: Criteria['query']): AuditApi {
  return {
    ...API,
    async *watch({ sequence }, signal) {
      for (let after = sequence; !signal.aborted; await delay(POLL_MS)) {
        const { metadata, items, lastSequence } = await API.list({ ...query, after: `${after}`, last: `${CHUNK}` });
        if (metadata.continue) throw new ApiError(410, 'There are too many new events.');
        yield { type: 'BOOKMARK', object: { metadata } as never };
        yield* items.map((object) => ({ type: 'ADDED', object }));
        after = Math.max(after, lastSequence);
      }
    },
  };
}

/** Returns the events that meet the criteria, and a function that looks for older ones. Memoize the criteria. */
export function useAuditSearch(criteria: Criteria): [SearchState, () => void] {
  const search = useMemo(
    () => new AuditSearch(criteria.query?.project ? pollingApi(criteria.query) : API, criteria),
    [criteria],
  );
  // A watch on a server that vanished never ends by itself.
  const lost = useStore(connection).state === 'lost';
  useEffect(() => {
    if (lost) return undefined;
    search.start();
    return () => search.stop();
  }, [search, lost]);
  return [useStore(search.state), () => void search.loadOlder()];
}
