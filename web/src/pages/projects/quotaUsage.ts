import { useQuery } from '@tanstack/react-query';
import { useEffect, useMemo } from 'react';
import { request } from '@/api/client';
import { useList } from '@/api/live';
import { apiPath, PROJECTS, TENANTS, type Project } from '@/api/resources';
import { usageFingerprint, usageOf, type QuotaUsage } from './quotas';

export type { QuotaUsage } from './quotas';

/** Least time between two reads of the usage while tenant clusters keep changing. */
const MIN_INTERVAL_MS = 1500;

/**
 * Returns the usage of every limit in every project that the user can see. Items with an `owner` are per-owner limits.
 *
 * Watch events have no `status.quotas`, so the projects are listed again when a limit or a tenant cluster changes. No
 * event reports a change inside a tenant cluster, such as a new pod: `readAt` says how old those figures are.
 */
export function useQuotaUsage() {
  const projects = useList(PROJECTS);
  const tenants = useList(TENANTS);
  const fingerprint = useMemo(() => usageFingerprint(projects.items, tenants.items), [projects.items, tenants.items]);

  const enabled = !projects.loading && !tenants.loading;
  const { data, error, dataUpdatedAt, isFetching, refetch } = useQuery({
    queryKey: ['quota-usage'],
    queryFn: async () => ({ fingerprint, items: (await request<{ items?: Project[] }>(apiPath(PROJECTS))).items }),
    enabled,
  });

  // A read is never cancelled for a newer change, so that the figures also advance while changes keep coming.
  const isOutdated = enabled && !isFetching && !error && data?.fingerprint !== fingerprint;
  useEffect(() => {
    if (!isOutdated) return;
    const timer = setTimeout(() => refetch({ cancelRefetch: false }), dataUpdatedAt + MIN_INTERVAL_MS - Date.now());
    return () => clearTimeout(timer);
  }, [isOutdated, dataUpdatedAt, refetch]);

  const items: QuotaUsage[] = useMemo(() => data?.items?.flatMap(usageOf) ?? [], [data]);
  return {
    items,
    /** The projects as they were listed, with `status.quotas`. */
    projects: data?.items,
    loading: !data && !error,
    error: error ?? undefined,
    readAt: dataUpdatedAt ? new Date(dataUpdatedAt).toISOString() : undefined,
    refetch,
  };
}
