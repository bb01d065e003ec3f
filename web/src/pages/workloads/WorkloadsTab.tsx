import type { Tenant } from '@/api/resources';
import { Loading } from '@/components/states';

export function WorkloadsTab(_: { tenant: Tenant }) {
  return <Loading />;
}
