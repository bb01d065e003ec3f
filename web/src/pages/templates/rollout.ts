import type { Template, Tenant } from '@/api/resources';
import { findCondition } from '@/lib/tenant';

export type Rollout = NonNullable<NonNullable<Template['status']>['rollout']>;

/** Conditions of a tenant cluster that explain a failed update, the most specific first. */
const EXPLANATIONS = ['TemplateResolved', 'ConfigurationApplied', 'ObjectsSynced', 'Ready'];

/** Returns the phase to show. A pause also holds later changes, so it counts even if nothing is being rolled out. */
export function rolloutPhase({ spec, status }: Template): Rollout['phase'] {
  if (spec?.rollout?.paused) return 'Paused';
  return status?.rollout?.total ? status.rollout.phase : undefined;
}

/** Returns the number of tenant clusters whose turn is over. */
export function processed({ total = 0, pending = 0, batch = [] }: Rollout): number {
  return Math.max(0, total - pending - batch.length);
}

/**
 * Splits the affected tenant clusters by state. Those that slept, or could not prove the change, are `Not verified`.
 */
export function rolloutCounts(rollout: Rollout) {
  const { verified = 0, pending = 0, batch = [], failures = [], skipped = [] } = rollout;
  return {
    Verified: verified,
    'Not verified': Math.max(0, processed(rollout) - verified - failures.length - skipped.length),
    Skipped: skipped.length,
    Failed: failures.length,
    Updating: batch.length,
    Waiting: pending,
  };
}

export interface TenantProgress {
  tenant: Tenant;
  state: 'Failed' | 'Updating' | 'Skipped' | 'Waiting' | 'On request';
  detail?: string;
}

/** Returns where a tenant cluster stands, or undefined if it has the template's current content. */
export function tenantProgress(rollout: Rollout | undefined, tenant: Tenant): TenantProgress | undefined {
  const { uid = '' } = tenant.metadata;
  const unmet = EXPLANATIONS.map((type) => findCondition(tenant, type)).find(
    (found) => found && found.status !== 'True',
  );
  const explain = (reason?: string) => [reason, unmet?.message].filter(Boolean).join(': ');

  const failure = rollout?.failures?.find((entry) => entry.uid === uid);
  if (failure) return { tenant, state: 'Failed', detail: explain(failure.reason) };
  if (rollout?.batch?.some((entry) => entry.uid === uid)) return { tenant, state: 'Updating', detail: explain() };
  if (rollout?.skipped?.includes(uid)) return { tenant, state: 'Skipped', detail: explain() };
  if (tenant.status?.failedRender) {
    if (unmet?.reason === 'ConfirmationRequired') return { tenant, state: 'Skipped', detail: explain(unmet.reason) };
    return { tenant, state: 'Failed', detail: explain('RenderFailed') };
  }

  const { reason, message: detail } = findCondition(tenant, 'TemplateSynced') ?? {};
  if (reason === 'RolloutPending') return { tenant, state: 'Waiting', detail };
  return reason === 'TemplateChangesAvailable' ? { tenant, state: 'On request', detail } : undefined;
}
