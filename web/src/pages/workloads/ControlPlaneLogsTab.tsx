import type { Tenant } from '@/api/resources';
import { Loading } from '@/components/states';

export function ControlPlaneLogsTab(_: { tenant: Tenant }) {
  return <Loading />;
}
