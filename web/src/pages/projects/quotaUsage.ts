import { useThrottledValue } from '@mantine/hooks';
import { keepPreviousData, useQuery } from '@tanstack/react-query';
import { useMemo } from 'react';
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
  const [projects, tenants] = [useList(PROJECTS), useList(TENANTS)];
  const watching = !projects.loading && !tenants.loading;
  const current = useMemo(
    () => (watching ? usageFingerprint(projects.items, tenants.items) : undefined),
    [watching, projects.items, tenants.items],
  );
  const fingerprint = useThrottledValue(current, MIN_INTERVAL_MS);
  const { data, error, dataUpdatedAt, refetch } = useQuery({
    queryKey: ['quota-usage', fingerprint],
    queryFn: ({ signal }) => request<{ items?: Project[] }>(apiPath(PROJECTS), { signal }),
    enabled: fingerprint !== undefined,
    placeholderData: keepPreviousData,
    // An earlier fingerprint can return with different usage.
    gcTime: 0,
  });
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
