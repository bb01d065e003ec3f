import { useQuery } from '@tanstack/react-query';
import { request } from '@/api/client';
import { useSelf } from '@/api/session';
import type { Diagnostics } from './diagnostics';

/** Interval between checks. Each one contacts every port of every server. */
const REFRESH_MS = 60_000;

/** Runs the checks of `hanse doctor`, if the user is an administrator. */
export function useDiagnostics() {
  const { unrestricted } = useSelf();
  return useQuery({
    queryKey: ['diagnostics'],
    queryFn: () => request<Diagnostics>('/diagnostics'),
    refetchInterval: REFRESH_MS,
    enabled: unrestricted,
  });
}
