import { getIn } from '@/lib/json';
import type { NodeProvider } from '../kinds';

/** The kinds of provider, by their field in `spec`. */
export const KIND_LABELS = { simulated: 'Simulated', terraform: 'OpenTofu', kubeVirt: 'KubeVirt', metal3: 'Metal3' };
export type ProviderKind = keyof typeof KIND_LABELS;
export const KINDS = Object.keys(KIND_LABELS) as ProviderKind[];

/** The fields of a declared node type that the form reads. */
export interface DeclaredType {
  name?: string;
}

/** The settings with which a new provider of each kind starts. */
const STARTERS: Record<ProviderKind, object> = {
  simulated: {},
  terraform: {},
  kubeVirt: {
    virtualMachineTemplate: {
      spec: {
        template: {
          spec: {
            domain: { devices: { disks: [{ name: 'root', disk: { bus: 'virtio' } }] } },
            volumes: [{ name: 'root', containerDisk: { image: '' } }],
          },
        },
      },
    },
  },
  metal3: {},
};

/** Fields of a node type that only one kind of provider accepts. */
const SPECIFIC = ['nodeTemplate', 'virtualMachineTemplate', 'mergeVirtualMachineTemplate', 'bareMetalHosts'];

/** Path of the root disk in the template with which a KubeVirt provider starts. */
export const CONTAINER_DISK = 'spec.kubeVirt.virtualMachineTemplate.spec.template.spec.volumes[0].containerDisk';

/** Returns what a draft lacks. The server does not look into KubeVirt templates, so only its machines would fail. */
export function whatIsMissing(draft: NodeProvider): string | undefined {
  return getIn(draft, `${CONTAINER_DISK}.image`) === '' ? 'Enter a disk image first.' : undefined;
}

export function providerPath(name: string): string {
  return `/nodes/providers/${encodeURIComponent(name)}`;
}

export function kindOf(provider: NodeProvider): ProviderKind | undefined {
  return KINDS.find((kind) => provider.spec?.[kind]);
}

export function kindLabel(provider: NodeProvider): string | undefined {
  const kind = kindOf(provider);
  return kind && KIND_LABELS[kind];
}

/** Returns why the provider needs attention: its latest check has failed, or its tenants may share a network. */
export function providerProblem(provider: NodeProvider): string | undefined {
  const conditions = provider.status?.conditions ?? [];
  const failure = conditions.find(({ status, type }) => status === 'False' && type !== 'TenantsSeparated');
  const unmet = failure ?? conditions.find(({ status, type }) => status !== 'True' && type === 'TenantsSeparated');
  return unmet && (unmet.message ?? unmet.reason ?? unmet.type);
}

/** Returns the word that users see, as in the CLI. */
export function providerPhase(provider: NodeProvider): string {
  const { metadata, status } = provider;
  // A provider whose tenants share a network still works.
  const hasFailed = status?.conditions?.some((it) => it.status === 'False' && it.type !== 'TenantsSeparated');
  if (!metadata.deletionTimestamp && status?.phase === 'Available' && hasFailed) return 'Degraded';
  return metadata.deletionTimestamp ? 'Terminating' : (status?.phase ?? 'Pending');
}

export function declaredTypes(provider: NodeProvider): DeclaredType[] {
  const kind = kindOf(provider);
  const types = kind && getIn(provider, ['spec', kind, 'nodeTypes']);
  return Array.isArray(types) ? types : [];
}

/** Returns a node type with a name that none of `others` has. */
export function newType(others: DeclaredType[]) {
  let number = others.length + 1;
  while (others.some(({ name }) => name === `type-${number}`)) number++;
  return { name: `type-${number}`, resources: { cpu: '4', memory: '16Gi' } };
}

/** Returns the draft as another kind of provider. It keeps its node types, without what only the old kind accepts. */
export function withKind(draft: NodeProvider, kind: ProviderKind): NodeProvider {
  const without = (value: object, keys: string[]) =>
    Object.fromEntries(Object.entries(value).filter(([key]) => !keys.includes(key)));
  const nodeTypes = declaredTypes(draft).map((type) => without(type, SPECIFIC));
  const shared = without(draft.spec ?? {}, [...KINDS, 'separatesTenants']);
  const spec: object = { ...shared, [kind]: { ...STARTERS[kind], nodeTypes } };
  return { ...draft, spec };
}
