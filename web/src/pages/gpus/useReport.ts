import { useQuery } from '@tanstack/react-query';
import { request } from '@/api/client';
import { apiPath } from '@/api/resources';
import { GPU_CAPACITIES } from '../nodes/kinds';
import type { GpuCapacity } from './report';

/** Time between two reads of the report, which cannot be watched. */
const INTERVAL_MS = 10_000;

/** Returns the GPU capacity report. It lists only the user's own projects. */
export function useReport() {
  return useQuery({
    queryKey: ['gpu-capacities'],
    queryFn: async () => (await request<{ items?: GpuCapacity[] }>(apiPath(GPU_CAPACITIES))).items ?? [],
    staleTime: INTERVAL_MS,
    refetchInterval: INTERVAL_MS,
  });
}
