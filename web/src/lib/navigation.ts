import { useLocation, useParams, useRouter } from '@tanstack/react-router';
import { useCallback } from 'react';

/** Returns the parameters of the current route, such as `name` and `tab`. */
export function useRouteParams(): Record<string, string | undefined> {
  return useParams({ strict: false });
}

/** Returns a function that opens a path below /ui, which may include search parameters. */
export function useGo(): (to: string, options?: { replace?: boolean }) => void {
  const { history } = useRouter();
  return useCallback((to, options) => history[options?.replace ? 'replace' : 'push'](`/ui${to}`), [history]);
}

type Changes = Record<string, string | undefined>;

/**
 * Returns the search parameters, and a function that changes some of them. Empty values are removed. A change replaces
 * the history entry unless `push` is set, which suits drawers that Back should close.
 */
export function useSearchParams(): [Changes, (changes: Changes, options?: { push?: boolean }) => void] {
  const { history } = useRouter();
  const params = useLocation().search as Changes;
  const update = useCallback(
    (changes: Changes, options?: { push?: boolean }) => {
      const next = new URLSearchParams(history.location.search);
      for (const [name, value] of Object.entries(changes)) {
        if (value) next.set(name, value);
        else next.delete(name);
      }
      history[options?.push ? 'push' : 'replace'](`${history.location.pathname}${next.size > 0 ? `?${next}` : ''}`);
    },
    [history],
  );
  return [params, update];
}
