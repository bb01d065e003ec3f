import { TENANTS } from '@/api/resources';
import type { Action } from '@/api/session';
import { formatAmount } from '../projects/quotas';
import { NODE_CLAIMS, type NodeClaim, type NodeType } from './kinds';

export const GPU_MODEL = 'hanse.dev/gpu-model';
export const GPU_COUNT = 'hanse.dev/gpu-count';
export const CAPACITY_TYPE = 'karpenter.sh/capacity-type';
export const ZONE = 'topology.kubernetes.io/zone';
export const GPU_RESOURCES = ['nvidia.com/gpu', 'amd.com/gpu'];

/** Quantities by the name of the resource. */
type Resources = Record<string, string | number>;

/** Returns the physical GPUs in a list from the status of a claim or a pool. */
export function countGpus(resources: Resources = {}): number {
  return GPU_RESOURCES.reduce((sum, name) => sum + (Number(resources[name]) || 0), 0);
}

/** Formats GPUs as `8 × h100`. Returns undefined if there are none. */
export function formatGpus(count = 0, model?: string): string | undefined {
  return count > 0 ? [count, model].filter(Boolean).join(' × ') : undefined;
}

/** Formats a cost, which is in thousandths of the price list's currency per hour. */
export function formatCost(cost = 0, currency?: string): string {
  const digits = { minimumFractionDigits: 2, maximumFractionDigits: 3 };
  return `${(cost / 1000).toLocaleString('en', { ...digits, currency, style: currency ? 'currency' : 'decimal' })}/h`;
}

export function formatPairs(pairs: Resources = {}): string {
  const entries = Object.entries(pairs);
  return entries.map(([key, value]) => `${key}=${value}`).join(', ');
}

/** Formats taints as kubectl does. */
export function formatTaints(taints: { key?: string; value?: string; effect?: string }[] = []): string {
  return taints
    .map(({ key, value, effect }) => `${key}${value ? `=${value}` : ''}:${effect ?? 'NoSchedule'}`)
    .join(', ');
}

/** Describes how much of each of its limits a pool uses. The limit `nodes` counts its claims. */
export function formatLimits(pool: { nodes?: number; capacity?: Resources; limits?: Resources }): string {
  const used: Resources = { ...pool.capacity, nodes: pool.nodes ?? 0 };
  const limits = Object.entries(pool.limits ?? {});
  const amount = (name: string, quantity: string | number = 0) => formatAmount(name, String(quantity));
  return limits.map(([name, limit]) => `${amount(name, used[name])} of ${amount(name, limit)} ${name}`).join(', ');
}

export function gpuModels(types: NodeType[] = []): string[] {
  return [...new Set(types.flatMap(({ spec }) => spec?.properties?.[GPU_MODEL] ?? []))].toSorted();
}

/** Returns whether a node type can be chosen at the time `now`, in milliseconds. */
export function typeState({ spec, status }: NodeType, now: number): 'Available' | 'All claimed' | 'No capacity' {
  if (Date.parse(status?.unavailableUntil ?? '') > now) return 'No capacity';
  return (status?.capacity?.claimed ?? 0) >= (spec?.maxCapacity ?? Infinity) ? 'All claimed' : 'Available';
}

/** Returns the phase of a claim. A deleted claim keeps its old phase until its controller has seen the deletion. */
export function claimPhase({ metadata, status }: NodeClaim): string {
  const phase = status?.phase ?? 'Pending';
  return metadata.deletionTimestamp && !['Draining', 'Failed'].includes(phase) ? 'Releasing' : phase;
}

/** Returns the node type of a claim, or what stands in for one. */
export function claimType({ spec, status }: NodeClaim): string | undefined {
  if (!spec?.providerRef) return 'Own machine';
  const type = status?.allocation?.nodeType ?? spec.typeRef;
  const isSimulated = status?.allocation?.properties?.['hanse.dev/simulated'];
  return type && isSimulated && !type.startsWith('simulated.') ? `${type} (simulated)` : type;
}

/** Returns the permission that the server demands for a release, beyond that to delete claims. */
export function releaseAction({ metadata: { namespace }, spec }: NodeClaim): Action {
  return spec?.vClusterRef
    ? { verb: 'update', resource: TENANTS, namespace, name: spec.vClusterRef }
    : { verb: 'delete', resource: NODE_CLAIMS, namespace, subresource: 'standalone' };
}
