import type { Project, Tenant } from '@/api/resources';
import { getIn } from '@/lib/json';
import { projectOf } from '@/lib/tenant';
import { parseYamlMapping } from '@/lib/yaml';
import { parseQuantity, quotaLabel, sortedResources, usageOf, type QuotaUsage } from '../projects/quotas';
import { pairs } from '../workloads/untrusted';
import { definitionOf } from './tenant';

/** Returns the limits of `policies.resourceQuota` in a `vcluster.yaml`. */
function ownLimits(values = ''): Record<string, string> {
  try {
    const policy = getIn(parseYamlMapping(values), 'policies.resourceQuota');
    return getIn(policy, 'enabled') === false ? {} : Object.fromEntries(pairs(policy, 'quota'));
  } catch {
    // The server ignores a file that it cannot parse, and reports that in a condition.
    return {};
  }
}

/**
 * Returns the limits that apply to what runs in a tenant cluster: its own, its owner's and its project's. `counted` is
 * the usage of its pods, if that is known.
 */
export function quotasOf(tenant: Tenant, project: Project | undefined, counted: Map<string, number> | undefined) {
  const limits = ownLimits(definitionOf(tenant).helmRelease?.values);
  const own = sortedResources(limits).map((resource): QuotaUsage => {
    const name = /^(cpu|memory|ephemeral-storage)$/.test(resource) ? `requests.${resource}` : resource;
    const amount = counted?.get(name);
    const used = amount === undefined ? '' : String(Number(amount.toFixed(3)));
    const limit = limits[resource] ?? '';
    const fraction = (amount ?? 0) / parseQuantity(limit);
    return { project: projectOf(tenant), resource, label: quotaLabel(resource), used, limit, fraction };
  });

  const shared = (project ? usageOf(project) : []).filter(({ resource }) => !/^\w+instances\b/.test(resource));
  const { user, team } = tenant.spec?.owner ?? {};
  const isOwners = ({ owner }: QuotaUsage) => Boolean(owner) && owner?.user === user && owner?.team === team;

  return [
    { scope: 'This tenant cluster', limits: own },
    { scope: `Everything that ${user ?? team} owns in the project`, limits: shared.filter(isOwners) },
    { scope: 'Whole project', limits: shared.filter(({ owner }) => !owner) },
  ].filter((group) => group.limits.length > 0);
}
