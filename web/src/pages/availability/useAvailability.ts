import { useQuery } from '@tanstack/react-query';
import { request } from '@/api/client';
import { objectPath, TENANTS, type Tenant } from '@/api/resources';
import type { Report } from './report';

/** Time between two reads of the report, which cannot be watched. */
const INTERVAL_MS = 5000;

/** Returns the availability of a tenant cluster. Reading it wakes nothing. */
export function useAvailability(tenant: Tenant) {
  return useQuery({
    queryKey: ['availability', tenant.metadata.uid],
    queryFn: () => request<Report>(objectPath(TENANTS, tenant, 'availability')),
    staleTime: INTERVAL_MS,
    refetchInterval: INTERVAL_MS,
  });
}
