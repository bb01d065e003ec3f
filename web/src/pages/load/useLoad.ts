import { keepPreviousData, useQuery } from '@tanstack/react-query';
import { request, type Query } from '@/api/client';
import type { Report } from './report';

/** The tenant clusters of a report: all that the user may see, those of a project, or one. */
export interface Scope {
  project?: string;
  tenant?: string;
}

/** Times between two reads of a report, which cannot be watched. */
const INTERVALS_MS = { tenant: 5000, several: 15_000, contents: 30_000 };

function reportQuery(query: Query, interval: number) {
  return {
    queryKey: ['top', query],
    queryFn: () => request<Report>('/top', { query }),
    staleTime: interval,
    refetchInterval: interval,
  };
}

/** Returns the load. While a report with other options loads, it returns the previous one. It wakes nothing. */
export function useLoad(scope: Scope, options: { minutes: string; sort: string }) {
  const interval = scope.tenant ? INTERVALS_MS.tenant : INTERVALS_MS.several;
  return useQuery({ ...reportQuery({ ...scope, ...options }, interval), placeholderData: keepPreviousData });
}

/** Returns the resources and workloads of one tenant cluster, which take longer to read. */
export function useContents(scope: Scope) {
  return useQuery(reportQuery({ ...scope, contents: true }, INTERVALS_MS.contents));
}
