import type { Tenant } from '@/api/resources';
import { findCondition } from '@/lib/tenant';
import { describeHost } from './timeline';

export const STANDBY_DESCRIPTION =
  'A second API server elsewhere, which answers while the host is lost. It costs as much as another control plane.';

/** Names the host of the standby, and says whether it can serve. */
export function describeStandby({ status }: Tenant): string | undefined {
  const standby = status?.placement?.standby;
  return standby && `${describeHost(standby.cluster, standby.region)}, ${standby.ready ? 'ready' : 'not ready'}`;
}

/** Returns the reason why a standby is neither ready nor starting. */
export function standbyProblem(tenant: Tenant): string | undefined {
  const condition = findCondition(tenant, 'StandbyReady');
  if (!condition || condition.status === 'True' || condition.reason === 'Starting') return undefined;
  return condition.message || condition.reason;
}

/** Describes the step of a move in progress. It is complete once the previous host has left. */
export function moveStep({ status }: Tenant): string | undefined {
  const { cluster, requestedCluster, standby, leavingCluster, history } = status?.placement ?? {};
  if (requestedCluster && requestedCluster !== cluster) {
    const isStarting = standby?.cluster === requestedCluster && !standby?.ready;
    const meanwhile = isStarting ? ` ${cluster} serves until an API server is ready there.` : '';
    return `Moving to ${requestedCluster}.${meanwhile}`;
  }
  if (leavingCluster && leavingCluster === history?.at(-1)?.from) {
    return `${cluster} serves now, and ${leavingCluster} finishes its last requests.`;
  }
  return undefined;
}
