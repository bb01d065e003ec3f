import type { Project, Tenant } from '@/api/resources';
import type { PlacementPolicy } from './kinds';

/** Seconds for which a host must be unreachable before a failover, unless a policy says otherwise. */
export const DEFAULT_WAIT_SECONDS = 10;
/** The same under the `helm` runtime, where a failover loses volumes. */
export const HELM_WAIT_SECONDS = 60;
/** Seconds for which a region must be healthy before its tenant clusters return. */
export const FAILBACK_WAIT_SECONDS = 300;

export type Rules = NonNullable<PlacementPolicy['spec']>;

export function policyName(object: Project | Tenant | undefined): string | undefined {
  return object?.spec?.placementPolicy || undefined;
}

/**
 * Combines the named policies as `hanse_api::fleet::placement::rules` does: a later one narrows the allowed regions,
 * and each other field that it sets replaces the earlier value. `problem` says why the tenant cluster cannot move.
 */
export function combinePolicies(
  names: (string | undefined)[],
  policies: readonly PlacementPolicy[],
): { rules?: Rules; problem?: string } {
  let rules: Rules = {};
  for (const name of names.filter(Boolean)) {
    const policy = policies.find(({ metadata }) => metadata.name === name);
    if (!policy) return { problem: `The placement policy ${name} does not exist.` };
    const { allowedRegions = [], preferredRegions = [], failover, failback, discardVolumes } = policy.spec ?? {};
    const narrowed = allowedRegions.filter((region) => rules.allowedRegions?.includes(region) ?? true);
    if (allowedRegions.length > 0 && narrowed.length === 0) {
      return { problem: `The placement policy ${name} allows no region that the project's policy allows.` };
    }
    rules = {
      allowedRegions: narrowed.length > 0 ? narrowed : rules.allowedRegions,
      preferredRegions: preferredRegions.length > 0 ? preferredRegions : rules.preferredRegions,
      failover: { ...rules.failover, ...failover },
      failback: { ...rules.failback, ...failback },
      discardVolumes: discardVolumes ?? rules.discardVolumes,
    };
  }
  return { rules };
}

export function describeAllowed(rules: Rules | undefined): string {
  return rules?.allowedRegions?.join(', ') || 'All';
}

export function describePreferred(rules: Rules | undefined): string | undefined {
  return rules?.preferredRegions?.join(', then ');
}

export function describeFailover(rules: Rules | undefined, defaultWait = DEFAULT_WAIT_SECONDS): string {
  const { enabled = true, afterSeconds = defaultWait } = rules?.failover ?? {};
  return enabled ? `After ${afterSeconds} s` : 'Off';
}

export function describeFailback(rules: Rules | undefined): string {
  return describeFailover({ failover: rules?.failback }, FAILBACK_WAIT_SECONDS);
}
