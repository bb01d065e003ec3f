import { useQuery } from '@tanstack/react-query';
import { request } from '@/api/client';
import { objectPath, TENANTS, type Tenant } from '@/api/resources';
import { Age } from '@/components/Age';
import { Card, Facts, type Fact } from '@/components/Page';
import { Loading } from '@/components/states';
import { describeSurvival, isKnown, type Survival } from './survival';

/** Time between two reads. Watch events have no `status.survival`. */
const INTERVAL_MS = 15_000;

function factsOf(survival: Survival): Fact[] {
  const none = isKnown(survival) ? 'Never' : 'None known';
  const backup = survival.lastBackup ? <Age time={survival.lastBackup} relative /> : none;
  return [...describeSurvival(survival), ['Last backup', backup]];
}

/** The failures that a tenant cluster survives, and its last backup. */
export function SurvivalCard({ tenant }: { tenant: Tenant }) {
  const { uid, generation } = tenant.metadata;
  const { phase, placement, store } = tenant.status ?? {};
  const { data, error } = useQuery({
    queryKey: ['survival', uid, generation, phase, placement?.cluster, store?.group],
    queryFn: () => request<Tenant>(objectPath(TENANTS, tenant), { query: { extended: 'live' } }),
    refetchInterval: INTERVAL_MS,
    gcTime: 0,
  });

  // An earlier answer may no longer be true.
  const survival: Survival = error ? { reason: error.message } : (data?.status?.survival ?? {});
  return <Card title="Protection">{data || error ? <Facts facts={factsOf(survival)} /> : <Loading />}</Card>;
}
