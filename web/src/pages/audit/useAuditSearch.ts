import { useEffect, useMemo } from 'react';
import { readLines, request, send } from '@/api/client';
import { connection } from '@/api/connection';
import { apiPath, AUDIT_EVENTS } from '@/api/resources';
import { useStore } from '@/lib/store';
import { AuditSearch, type AuditApi, type Criteria, type SearchState } from './search';

const API: AuditApi = {
  list: (query) => request(apiPath(AUDIT_EVENTS), { query }),
  async *watch(resourceVersion, signal) {
    const query = { watch: true, allowWatchBookmarks: true, resourceVersion };
    const response = await send(apiPath(AUDIT_EVENTS), { query, signal });
    // This tells the search that the watch is open, even if no event follows.
    yield { type: 'BOOKMARK', object: { metadata: { resourceVersion } } };
    for await (const line of readLines(response)) if (line) yield JSON.parse(line);
  },
};

/** Returns the events that meet the criteria, and a function that looks for older ones. Memoize the criteria. */
export function useAuditSearch(criteria: Criteria): [SearchState, () => void] {
  const search = useMemo(() => new AuditSearch(API, criteria), [criteria]);
  // A watch on a server that vanished never ends by itself.
  const lost = useStore(connection).state === 'lost';
  useEffect(() => {
    if (lost) return undefined;
    search.start();
    return () => search.stop();
  }, [search, lost]);
  return [useStore(search.state), () => void search.loadOlder()];
}
