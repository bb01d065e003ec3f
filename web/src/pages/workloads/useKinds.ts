import { useQuery } from '@tanstack/react-query';
import { request } from '@/api/client';
import { COMMON_KINDS, DISCOVERY_TYPE, discoveredKinds, type Kind } from './kinds';

export interface Kinds {
  /** The discovered kinds that are not among the common ones, by name. */
  others: Kind[];
  find: (id: string) => Kind | undefined;
  loading: boolean;
  error: unknown;
}

async function discover(api: string, signal: AbortSignal): Promise<Kind[]> {
  const read = (path: string) => request(`${api}/${path}`, { headers: { Accept: DISCOVERY_TYPE }, signal });
  const found = (await Promise.all([read('api'), read('apis')])).flatMap(discoveredKinds);
  const byId = new Map(found.map((kind) => [kind.id, kind]));
  for (const { id } of COMMON_KINDS) byId.delete(id);
  return [...byId.values()].sort((a, b) => a.label.localeCompare(b.label));
}

/** Returns the kinds that the tenant cluster at `api` serves. */
export function useKinds(api: string): Kinds {
  const {
    data: others = [],
    isPending,
    error,
  } = useQuery({ queryKey: ['kinds', api], queryFn: ({ signal }) => discover(api, signal) });
  const find = (id: string) => [...COMMON_KINDS, ...others].find((kind) => kind.id === id);
  return { others, find, loading: isPending, error };
}
