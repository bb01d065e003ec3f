import type { Tenant } from '@/api/resources';
import { excerpt, sentence } from '@/lib/format';
import { findCondition, hostOf, outdatedReason, projectOf, tenantState, waitingFor } from '@/lib/tenant';

/** Selects the tenant clusters of one project, template or connected cluster. */
export interface TenantFilter {
  project?: string;
  template?: string;
  cluster?: string;
}

export function matchesFilter(tenant: Tenant, { project, template, cluster }: TenantFilter): boolean {
  return (
    (!project || projectOf(tenant) === project) &&
    (!template || tenant.spec?.templateRef?.name === template) &&
    (!cluster || hostOf(tenant) === cluster)
  );
}

/** Returns the version of the template that is applied, or else the one that is requested. */
export function templateVersion({ spec, status }: Tenant): string | undefined {
  const isApplied = status?.appliedTemplate?.name === spec?.templateRef?.name;
  return (isApplied && status?.appliedTemplate?.version) || spec?.templateRef?.version;
}

/** Returns the value of the Version filter, which only tenant clusters with a template have. */
export function freshness(tenant: Tenant): 'Outdated' | 'Up to date' | undefined {
  if (!tenant.spec?.templateRef?.name) return undefined;
  return outdatedReason(tenant) ? 'Outdated' : 'Up to date';
}

/** Returns what is most useful to know about a tenant cluster: when it is deleted, why it is not up, or its purpose. */
export function details(tenant: Tenant): string | undefined {
  const deletion = findCondition(tenant, 'AutoDeletionScheduled');
  if (deletion?.status === 'True' && !tenant.metadata.deletionTimestamp) {
    return excerpt(sentence(deletion.message ?? ''));
  }

  const state = tenantState(tenant);
  const problem = state !== 'Ready' && state !== 'Sleeping' && waitingFor(tenant);
  return excerpt(problem ? sentence(problem) : tenant.spec?.description || tenant.spec?.displayName);
}
