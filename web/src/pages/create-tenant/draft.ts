import { TENANTS, type Cluster, type OwnerRef, type Tenant } from '@/api/resources';
import { command } from '@/lib/format';
import { getIn, setIn, toCount } from '@/lib/json';
import { projectNamespace } from '@/lib/tenant';
import { kubectlApply } from '@/lib/yaml';
import { readValues } from './parameters';

/** What the user has entered. Empty text leaves the choice to the server. */
export interface Draft {
  project: string;
  /** Name of the template. Without one, `values`, `nodes` and `gpus` define the tenant cluster. */
  template?: string;
  version?: string;
  parameters: string;
  values: string;
  nodes: string;
  gpus: string;
  /** Version of the vCluster chart. */
  chart: string;
  name: string;
  description: string;
  owner?: OwnerRef;
  /** `region:NAME`, `cluster:NAME`, or empty. */
  placement: string;
  kubernetes: string;
  /** Class of the store group as `hanse create` spells it, or empty. */
  store: string;
  /** `true`, `false`, or empty. */
  standby: string;
}

export const BLANK: Omit<Draft, 'project'> = {
  parameters: '',
  values: 'sleep:\n  auto:\n    afterInactivity: 8h\n',
  nodes: '',
  gpus: '',
  chart: '',
  name: '',
  description: '',
  placement: '',
  kubernetes: '',
  store: '',
  standby: '',
};

/** The path of each field in the object. */
export const FIELDS = {
  name: 'metadata.name',
  description: 'spec.description',
  owner: 'spec.owner',
  cluster: 'spec.clusterRef.cluster',
  region: 'spec.region',
  kubernetes: 'spec.kubernetesVersion',
  store: 'spec.store',
  standby: 'spec.standby',
  nodes: 'spec.simulatedNodes',
  gpus: 'spec.simulatedGpusPerNode',
  template: 'spec.templateRef.name',
  version: 'spec.templateRef.version',
  parameters: 'spec.parameters',
  values: 'spec.template.helmRelease.values',
  chart: 'spec.template.helmRelease.chart.version',
};

/** Returns the fields that apply to the draft, leaving out the empty ones. */
function settings(draft: Draft): Partial<Record<keyof typeof FIELDS, unknown>> {
  const { description, owner, kubernetes, store, template, version, parameters, values, nodes, gpus, chart } = draft;
  const [kind = '', place] = draft.placement.split(':');
  const definition = template ? { template, version, parameters } : { values, nodes, gpus, chart };
  const all = { description, owner, [kind]: place, kubernetes, store, standby: draft.standby, ...definition };
  return Object.fromEntries(Object.entries(all).filter(([, value]) => value));
}

/** Converts what the user has entered to the type of its field. */
function fieldValue(field: string, value: unknown): unknown {
  if (field === 'nodes' || field === 'gpus') return toCount(String(value));
  if (field === 'store') return value === 'regional' ? 'Regional' : 'MultiRegion';
  if (field === 'standby') return value === 'true';
  return value;
}

export function toTenant(draft: Draft): Tenant {
  const metadata = { name: draft.name, namespace: projectNamespace(draft.project) };
  let tenant: Tenant = { apiVersion: TENANTS.apiVersion, kind: TENANTS.kind, metadata };
  for (const [field, value] of Object.entries(settings(draft))) {
    tenant = setIn(tenant, FIELDS[field as keyof typeof FIELDS], fieldValue(field, value));
  }
  // `vcluster create --upgrade` can update only an inline definition with this chart.
  return draft.template ? tenant : setIn(tenant, 'spec.template.helmRelease.chart.name', 'vcluster');
}

const FLAGS = {
  template: '--template',
  version: '--template-version',
  region: '--region',
  cluster: '--cluster',
  kubernetes: '--kubernetes',
  store: '--store',
  nodes: '--simulated-nodes',
  gpus: '--gpus',
} as const;

/** Returns the shell command that creates the same tenant cluster. */
export function createCommand(draft: Draft): string {
  const named = { ...draft, name: draft.name || 'NAME' };
  const chosen = settings(draft);
  // `hanse create` has no flags for these.
  if (draft.owner || draft.description || chosen.chart) return kubectlApply(toTenant(named));

  const lines = [command('hanse', 'create', named.name, '--project', draft.project)];
  for (const [field, flag] of Object.entries(FLAGS)) {
    const value = chosen[field as keyof typeof FLAGS];
    if (value) lines.push(command(flag, String(value)));
  }
  if (draft.standby) lines.push(draft.standby === 'true' ? '--standby' : '--standby=false');

  if (!draft.template) {
    const file = `printf %s ${command(draft.values)} > vcluster.yaml`;
    return `${file}\n${[...lines, '--values vcluster.yaml'].join(' \\\n  ')}`;
  }

  for (const [name, value] of readValues(draft.parameters) ?? []) lines.push(command('--set', `${name}=${value}`));
  return lines.join(' \\\n  ');
}

/** Returns a part of the definition that the server has computed, such as `helmRelease.values`. */
export function computed(tenant: Tenant | undefined, path: string): string {
  return String(getIn(tenant?.status?.virtualCluster ?? tenant?.spec?.template, path) ?? '');
}

const regionOf = (cluster: Cluster) => cluster.spec?.region;

/** Returns the options for `Draft.placement`. */
export function placementChoices(clusters: Cluster[]) {
  const regions = [...new Set(clusters.flatMap((cluster) => regionOf(cluster) ?? []))].sort();
  const hosts = clusters.map(({ metadata: { name }, spec, status }) => {
    let note = '';
    if (spec?.unusable) note = ' (takes no new tenant clusters)';
    else if (!status?.online) note = ' (offline)';
    return { value: `cluster:${name}`, label: `Cluster ${name}${note}`, disabled: spec?.unusable };
  });
  return [
    {
      group: 'Any connected cluster in a region',
      items: regions.map((name) => ({ value: `region:${name}`, label: `Region ${name}` })),
    },
    { group: 'One connected cluster', items: hosts },
  ];
}

/** Returns the minor versions of Kubernetes that are available with a placement, the newest first. */
export function kubernetesChoices(clusters: Cluster[], placement: string): string[] {
  const versions = clusters
    .filter((cluster) => ['', `cluster:${cluster.metadata.name}`, `region:${regionOf(cluster)}`].includes(placement))
    .flatMap(({ status }) => [...(status?.kubernetesVersions ?? []), ...(status?.pod?.kubernetesVersions ?? [])])
    .map((version) => version.split('.', 2).join('.'));
  return [...new Set(versions)].sort((a, b) => b.localeCompare(a, 'en', { numeric: true }));
}
