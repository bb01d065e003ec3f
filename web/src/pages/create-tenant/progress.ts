import type { Tenant } from '@/api/resources';
import { findCondition, tenantState, waitingFor } from '@/lib/tenant';
import { computed } from './draft';

/** One stage of a tenant cluster's start. Only one is `active`, `blocked` or `failed` at a time. */
export interface Stage {
  label: string;
  state: 'done' | 'active' | 'blocked' | 'failed' | 'waiting';
  message?: string;
}

const STAGES = [
  ['Scheduled', 'Choose a connected cluster'],
  ['VirtualClusterDeployed', 'Start the control plane'],
  ['VirtualClusterReady', 'Wait for the API server'],
  ['Ready', 'Connect it to the gateway'],
  ['ObjectsSynced', 'Apply the initial objects'],
] as const;

/** Returns the stages of a tenant cluster's start, from its conditions. */
export function stagesOf(tenant: Tenant): Stage[] {
  const stages = STAGES.filter(([type]) => type !== 'ObjectsSynced' || computed(tenant, 'objects').trim());
  const current = stages.findIndex(([type]) => findCondition(tenant, type)?.status !== 'True');
  return stages.map(([type, label], index): Stage => {
    const condition = findCondition(tenant, type);
    if (current === -1 || index < current) return { label, state: 'done', message: condition?.message };
    if (index > current) return { label, state: 'waiting' };
    const state = tenantState(tenant);
    if (state === 'Failed') return { label, state: 'failed', message: waitingFor(tenant) };
    // These do not end by themselves within seconds, so a spinner would mislead.
    const isStuck =
      condition?.status === 'False' && (type === 'Scheduled' || /Fail|Invalid|Error/.test(condition.reason ?? ''));
    const isBlocked = isStuck || ['Sleeping', 'Terminating', 'Unknown'].includes(state);
    return { label, state: isBlocked ? 'blocked' : 'active', message: condition?.message ?? waitingFor(tenant) };
  });
}
