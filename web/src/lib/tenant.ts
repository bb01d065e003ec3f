import type { Tenant } from '@/api/resources';

/** The states of a tenant cluster, in the order in which they are listed. The CLI uses the same words. */
export const TENANT_STATES = ['Ready', 'Pending', 'Sleeping', 'Failed', 'Terminating', 'Unknown'] as const;
export type TenantState = (typeof TENANT_STATES)[number];
export type ShownState = TenantState | 'Degraded' | 'Unschedulable';

export function tenantState({ metadata, status }: Tenant): TenantState {
  if (metadata.deletionTimestamp) return 'Terminating';
  if (status?.phase === 'Failed' || status?.phase === 'Unknown') return status.phase;
  if (status?.sleep?.sleepingSince) return 'Sleeping';
  return status?.phase === 'Ready' ? 'Ready' : 'Pending';
}

/** Returns true if the API server is ready, but another part of the control plane keeps failing. */
export function isDegraded(tenant: Tenant): boolean {
  return tenantState(tenant) === 'Ready' && tenant.status?.reason === 'ComponentFailed';
}

/** Returns true if no connected cluster can take the tenant cluster. */
export function isUnschedulable(tenant: Tenant): boolean {
  return tenantState(tenant) === 'Pending' && findCondition(tenant, 'Scheduled')?.status === 'False';
}

/** Returns the word that users see, which is `shown_phase` in the CLI. */
export function shownState(tenant: Tenant): ShownState {
  if (isDegraded(tenant)) return 'Degraded';
  return isUnschedulable(tenant) ? 'Unschedulable' : tenantState(tenant);
}

/** Returns the namespace that holds a project's objects. */
export function projectNamespace(project: string): string {
  return `p-${project}`;
}

/** Returns the project that a namespaced object belongs to. */
export function projectOf(object: { metadata: { namespace?: string } }): string {
  return (object.metadata.namespace ?? '').replace(/^p-/, '');
}

/** Returns the connected cluster that hosts a tenant cluster. Before placement it is the requested one, if any. */
export function hostOf({ spec, status }: Tenant): string | undefined {
  return status?.placement?.cluster || spec?.clusterRef?.cluster;
}

/** Returns true for a vCluster that was installed by other means. Hanse gives access to it, but does not manage it. */
export function isExternal({ spec }: Tenant): boolean {
  return spec?.external === true;
}

/** Returns what runs the control plane, or undefined until the tenant cluster has a host. */
export function runtimeOf(tenant: Tenant): 'process' | 'pod' | 'helm' | 'external' | undefined {
  if (isExternal(tenant)) return 'external';
  return tenant.status?.runtime ?? (tenant.status?.placement?.cluster ? 'process' : undefined);
}

/** Returns true if the pods run on the nodes of the connected cluster, and not on private or simulated nodes. */
export function usesHostNodes(tenant: Tenant): boolean {
  return isExternal(tenant) || runtimeOf(tenant) === 'helm';
}

/** Returns true if some or all of the pods run on simulated nodes. */
export function isSimulated({ status }: Tenant): boolean {
  return status?.nodes === 'Simulated' || status?.nodes === 'PartlySimulated';
}

export function findCondition(tenant: Tenant, type: string) {
  return tenant.status?.conditions?.find((condition) => condition.type === type);
}

/** Returns true if it is adopted, and its deletion leaves its namespace running. */
export function isReleasedByDeletion({ spec }: Tenant): boolean {
  return Boolean(spec?.adoption) && spec?.adoption?.deletionPolicy !== 'Delete';
}

/** Returns why the tenant cluster is behind its template, or undefined if it is current. */
export function outdatedReason(tenant: Tenant): string | undefined {
  const synced = findCondition(tenant, 'TemplateSynced');
  return synced?.status === 'False' ? (synced.message ?? synced.reason) : undefined;
}

/** Describes what a tenant cluster that is not running waits for. Missing isolation does not delay it. */
export function waitingFor(tenant: Tenant): string | undefined {
  const ready = findCondition(tenant, 'Ready');
  return tenant.status?.message || (ready?.status === 'True' ? undefined : ready?.message);
}
