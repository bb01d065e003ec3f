import { useQueries, useQuery } from '@tanstack/react-query';
import { ApiError, readText, send, type Query } from '@/api/client';
import { apiPath, tenantApi, type Tenant } from '@/api/resources';
import { useCanEach, useSelf } from '@/api/session';
import { projectOf, tenantState } from '@/lib/tenant';
import { takeCensus, WORKLOAD_KINDS, type Census } from './census';
import { COMMON_KINDS, PODS, resourceOf, type Kind } from './kinds';
import { at, count, text } from './untrusted';

/** Time between two counts. Watches would keep every object in memory, and deliver each change of it. */
const INTERVAL_MS = 10_000;
/** Time after which a count is given up. */
const TIMEOUT_MS = 30_000;
/** Most objects that are read of each kind. */
const MAX_OBJECTS = 500;
/** Longest list of one kind, in UTF-16 code units. */
const MAX_LENGTH = 12 * 1024 * 1024;

/** Most tenant clusters that the overview of the installation looks into, and the time between two looks. */
const MAX_OWN = 3;
const OWN_INTERVAL_MS = 60_000;

const KINDS = COMMON_KINDS.filter(({ id }) => ['pods', 'nodes', 'events', ...WORKLOAD_KINDS].includes(id));
const SELECTORS: Partial<Record<string, string>> = { pods: 'status.phase!=Succeeded', events: 'reason=FailedCreate' };

export interface Counted extends Census {
  /** Sentences that say what the figures leave out. */
  gaps: string[];
}

async function readList(api: string, kind: Kind, query: Query, signal: AbortSignal) {
  const response = await send(apiPath(resourceOf(kind, api)), { query, signal });
  const page: unknown = JSON.parse(await readText(response, MAX_LENGTH));
  const items = at(page, 'items');
  const all: unknown[] = Array.isArray(items) ? items : [];
  return {
    items: all.slice(0, MAX_OBJECTS),
    total: all.length + count(page, 'metadata', 'remainingItemCount'),
    isCut: all.length > MAX_OBJECTS || text(page, 'metadata', 'continue') !== '',
  };
}

async function read(api: string, kinds: Kind[], cancel: AbortSignal): Promise<Counted> {
  const signal = AbortSignal.any([cancel, AbortSignal.timeout(TIMEOUT_MS)]);
  const gaps: string[] = [];
  const readKind = async (kind: Kind) => {
    try {
      const query = { limit: MAX_OBJECTS, fieldSelector: SELECTORS[kind.id] };
      const { items, isCut } = await readList(api, kind, query, signal);
      if (isCut) gaps.push(`Only the first ${MAX_OBJECTS} ${kind.label.toLowerCase()} are counted.`);
      return [kind.id, items] as const;
    } catch (error) {
      gaps.push(`${kind.label} could not be read: ${ApiError.from(error).message.slice(0, 200)}`);
      return [kind.id, undefined] as const;
    }
  };

  // The quota `count/pods` includes finished pods, of which only the number is read.
  const [allPods, ...lists] = await Promise.all([
    kinds.includes(PODS) ? readList(api, PODS, { limit: 1 }, signal).catch(() => undefined) : undefined,
    ...kinds.map(readKind),
  ]);
  if (lists.length > 0 && lists.every(([, items]) => !items)) throw new Error('The tenant cluster does not respond.');

  const census = takeCensus(Object.fromEntries(lists), Date.now());
  if (allPods) census.used.set('count/pods', allPods.total);
  if (census.pods) census.used.set('pods', census.pods.total);

  const denied = KINDS.filter((kind) => !kinds.includes(kind)).map(({ label }) => label.toLowerCase());
  if (denied.length > 0) gaps.push(`You may not list the ${denied.join(', ')} of the whole tenant cluster.`);
  return { ...census, gaps: gaps.toSorted() };
}

const apiOf = (tenant: Tenant) => tenantApi(projectOf(tenant), tenant.metadata.name);

function censusQuery(tenant: Tenant, kinds: Kind[]) {
  return {
    queryKey: ['census', tenant.metadata.uid, kinds.map(({ id }) => id)],
    queryFn: ({ signal }: { signal: AbortSignal }) => read(apiOf(tenant), kinds, signal),
  };
}

/** Counts what runs in a tenant cluster. Requests are sent only while it is ready, and are not activity. */
export function useCensus(tenant: Tenant, mayUse: boolean) {
  const api = apiOf(tenant);
  const isUp = mayUse && tenantState(tenant) === 'Ready';

  // Asking first keeps denied requests out of the audit log.
  const permissions = useCanEach(isUp ? KINDS.map((kind) => ({ verb: 'list', resource: resourceOf(kind, api) })) : []);
  const kinds = KINDS.filter((_, index) => permissions[index]?.allowed);
  const { data, error } = useQuery({
    ...censusQuery(tenant, kinds),
    enabled: isUp && !permissions.some(({ loading }) => loading),
    staleTime: 0,
    gcTime: INTERVAL_MS,
    refetchInterval: INTERVAL_MS,
  });

  return { isUp, census: isUp && !error ? data : undefined, error: isUp ? error : null };
}

/** Returns the problems inside the ready tenant clusters that the user or their teams own, and have used last. */
export function useOwnProblems(tenants: readonly Tenant[]) {
  const { user, team } = useSelf();
  const teams = [team, ...(user?.teams ?? [])].map((each) => each?.name);
  const isOwn = ({ spec }: Tenant) => {
    const owner = spec?.owner;
    if (owner?.user) return owner.user === user?.name;
    return Boolean(owner?.team) && teams.includes(owner?.team);
  };

  const lastUse = ({ status, metadata }: Tenant) => status?.sleep?.lastActivity ?? metadata.creationTimestamp ?? '';
  const own = tenants
    .filter((tenant) => isOwn(tenant) && tenantState(tenant) === 'Ready')
    .toSorted((a, b) => lastUse(b).localeCompare(lastUse(a)))
    .slice(0, MAX_OWN);

  // Every built-in role may list these.
  const kinds = KINDS.filter(({ namespaced }) => namespaced);
  const queries = own.map((tenant) => ({ ...censusQuery(tenant, kinds), refetchInterval: OWN_INTERVAL_MS }));
  const results = useQueries({ queries });
  return own.map((tenant, index) => ({ tenant, problems: results[index]?.data?.problems ?? [] }));
}
