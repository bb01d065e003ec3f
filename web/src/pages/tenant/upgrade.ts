import type { Tenant } from '@/api/resources';
import { getIn, isEqual, setIn } from '@/lib/json';
import { parseYamlMapping } from '@/lib/yaml';
import { keepDeclared, readValues, writeValues, type Parameter } from '../create-tenant/parameters';
import { tenantCommand } from './tenant';

/** Path of the Kubernetes version that the owner requests. */
export const KUBERNETES_VERSION = 'spec.kubernetesVersion';

/** Paths of the requested version of the vCluster chart, with and without a template. */
export const CHART_VERSION = 'spec.chartVersion';
export const INLINE_CHART_VERSION = 'spec.template.helmRelease.chart.version';

export function requestedChartVersion(manifest: Tenant): string {
  return String(getIn(manifest, INLINE_CHART_VERSION) || getIn(manifest, CHART_VERSION) || '');
}

/** Returns the manifest with another chart version. Without one, the version that runs stays. */
export function withChartVersion(manifest: Tenant, version: string | undefined): Tenant {
  if (manifest.spec?.templateRef?.name) return setIn(manifest, CHART_VERSION, version);
  // The field in `spec` may not contradict the definition, and an empty definition differs from none.
  const template = setIn(manifest.spec?.template, 'helmRelease.chart.version', version);
  return setIn(setIn(manifest, CHART_VERSION, undefined), 'spec.template', template);
}

const numbers = (version: string) => version.replace(/^v/, '').split('.').map(Number);

/** Returns why a tenant cluster cannot go from one Kubernetes version to another, or undefined if it can. */
export function upgradeBlocker(running: string | undefined, target: string): string | undefined {
  if (!running) return undefined;
  const [, minor = 0, patch = 0] = numbers(running);
  const [, nextMinor = 0, nextPatch = 0] = numbers(target);
  if (nextMinor < minor || (nextMinor === minor && nextPatch < patch)) return 'downgrade';
  return nextMinor > minor + 1 ? 'skips a minor version' : undefined;
}

/** Returns the version that a request such as `1.34` or `v1.34.3` selects, by the rules of the server's `resolve`. */
export function selectVersion(offered: string[], request: string, running?: string): string | undefined {
  const [major, minor, patch] = numbers(request);
  const patchOf = (version: string) => numbers(version)[2] ?? 0;
  const hasMinor = (version: string) => version.startsWith(`${major}.${minor}.`);
  const related = offered.filter(hasMinor).sort((a, b) => patchOf(b) - patchOf(a));
  const exact = related.find((version) => patchOf(version) === patch);
  const newest = related[0];
  if (exact || !newest || !running || !hasMinor(running)) return exact ?? newest;
  return patch !== undefined && patchOf(running) < patch && patch < patchOf(newest) ? newest : running;
}

/** Returns the Kubernetes version that `vcluster.yaml` sets. The field in `spec` may not contradict it. */
export function pinnedVersion(values = ''): string | undefined {
  try {
    const k8s = getIn(parseYamlMapping(values), 'controlPlane.distro.k8s');
    return String(getIn(k8s, 'version') || getIn(k8s, 'image.tag') || '') || undefined;
  } catch {
    // The server ignores a file that it cannot parse, and reports that in a condition.
    return undefined;
  }
}

/** Returns the `hanse` commands that turn one manifest into the other, or undefined if only kubectl can. */
export function changeCommands(from: Tenant, to: Tenant): string | undefined {
  const paths = ['spec.templateRef', 'spec.parameters', KUBERNETES_VERSION, CHART_VERSION, INLINE_CHART_VERSION];
  const rest = (tenant: Tenant) => paths.reduce((left, path) => setIn(left, path, undefined), tenant);
  if (!isEqual(rest(from), rest(to))) return undefined;

  const before = from.spec?.templateRef ?? {};
  const after = to.spec?.templateRef ?? {};
  const isSwitch = before.name !== after.name;
  if (isSwitch && !after.name) return undefined;

  // The CLI drops the old parameters when the template changes.
  const old = readValues(isSwitch ? '' : (from.spec?.parameters ?? ''));
  const values = readValues(String(to.spec?.parameters ?? ''));
  if (!old || !values) return undefined;

  const version = getIn(to, KUBERNETES_VERSION);
  const isUpgrade = version !== getIn(from, KUBERNETES_VERSION);
  const chart = requestedChartVersion(to);
  const isChartUpgrade = chart !== requestedChartVersion(from);
  if ((isUpgrade && !version) || (isChartUpgrade && !chart)) return undefined;

  const flags: (string | undefined)[] = [];
  if (isSwitch) flags.push('--template', after.name);
  if (after.version && (isSwitch || after.version !== before.version)) flags.push('--template-version', after.version);
  for (const [name, value] of values) {
    if (old.get(name) !== value) flags.push('--set', `${name}=${value}`);
  }
  for (const name of old.keys()) {
    if (!values.has(name)) flags.push('--unset', name);
  }
  if (after.syncOnce) flags.push('--sync');

  const upgrades: (string | undefined)[] = [];
  if (isUpgrade) upgrades.push('--kubernetes', String(version));
  if (isChartUpgrade) upgrades.push('--chart-version', chart);

  const commands: string[] = [];
  if (flags.length > 0) commands.push(tenantCommand('update', from, ...flags));
  if (upgrades.length > 0) commands.push(tenantCommand('upgrade', from, ...upgrades));
  return commands.join('\n') || undefined;
}

/**
 * Returns the parameters for another version of a template: the `typed` ones that it declares, and the `stored` ones
 * that the choice of an earlier version dropped.
 */
export function carryOver(stored: string, typed: string, declared: Parameter[]): string {
  const before = readValues(stored) ?? new Map<string, string>();
  const values = new Map([...before, ...(readValues(typed) ?? [])]);
  const isSame = isEqual(Object.fromEntries(before), Object.fromEntries(values));
  return keepDeclared(isSame ? stored : writeValues(values), declared);
}
