import type { OwnerRef, Project, Tenant } from '@/api/resources';
import { command, formatBytes } from '@/lib/format';

/** Quantities by the name of the resource. */
export type Amounts = Record<string, string>;

type QuotaStatus = NonNullable<NonNullable<Project['status']>['quotas']>;

/** The usage of one limit. */
export interface QuotaUsage {
  project: string;
  /** Name of the limit in the API, such as `requests.cpu`. */
  resource: string;
  label: string;
  /** Empty if it is not known. */
  used: string;
  limit: string;
  /** Used share of the limit. It exceeds 1 if the limit was lowered, and is 0 for an unused limit of zero. */
  fraction: number;
  /** Set if the limit is one that applies to each owner. */
  owner?: OwnerRef;
  /** What regions that are cut off hold beyond their last known usage. It is not available elsewhere. */
  setAside?: string;
}

const SUFFIXES: Record<string, number> = {
  n: 1e-9,
  u: 1e-6,
  m: 1e-3,
  k: 1e3,
  M: 1e6,
  G: 1e9,
  T: 1e12,
  P: 1e15,
  E: 1e18,
};

/** Returns the value of a Kubernetes quantity, or NaN if it is malformed. */
export function parseQuantity(text: string): number {
  const [, number, binary, decimal] =
    /^([+-]?(?:\d+\.?\d*|\.\d+)(?:[eE][+-]?\d+)?)(?:([KMGTPE])i|([numkMGTPE]))?$/.exec(text) ?? [];
  return Number(number) * (binary ? 1024 ** ('KMGTPE'.indexOf(binary) + 1) : (SUFFIXES[decimal ?? ''] ?? 1));
}

/** Returns true if a resource or a limit, such as `requests.memory`, is measured in bytes. */
export function isBytes(resource: string): boolean {
  return /(^|\.)(memory|storage|ephemeral-storage|hugepages-\w+)$/.test(resource);
}

/** Formats a quantity of a resource, with the unit that its text may lack. */
export function formatAmount(resource: string, quantity: string): string {
  const value = parseQuantity(quantity);
  if (Number.isNaN(value)) return quantity;
  if (isBytes(resource)) return formatBytes(value).replace('.0 ', ' ');
  return value.toLocaleString('en', { maximumFractionDigits: 3 });
}

/** The most common limits, in the order in which they are listed. */
export const QUOTA_LABELS = new Map([
  ['virtualclusterinstances', 'Tenant clusters'],
  ['virtualclusterinstances.active', 'Awake tenant clusters'],
  ['spaceinstances', 'Spaces'],
  ['spaceinstances.active', 'Awake spaces'],
  ['requests.cpu', 'CPU cores requested'],
  ['limits.cpu', 'CPU cores in limits'],
  ['requests.memory', 'Memory requests'],
  ['limits.memory', 'Memory limits'],
  ['requests.nvidia.com/gpu', 'NVIDIA GPUs'],
  ['requests.storage', 'Storage'],
  ['pods', 'Pods'],
  ['persistentvolumeclaims', 'Volume claims'],
  ['services', 'Services'],
  ['services.loadbalancers', 'Load balancers'],
]);

/** Prefix of a limit on the GPUs of one model. */
export const GPU_QUOTA = 'gpu.hanse.dev/';

/** Name of the limit on the GPUs of all models together. */
export const ALL_GPUS_QUOTA = 'nodeclaims.gpus';

/** Returns a warning if a limit names a GPU model that is not among `models`. */
export function unknownModelWarning(resource: string, models: string[]): string | undefined {
  const model = resource.slice(GPU_QUOTA.length);
  if (!resource.startsWith(GPU_QUOTA) || models.includes(model)) return undefined;
  const known = models.length > 0 ? ` The models are ${models.join(', ')}.` : '';
  return `This limits nothing yet, because no node type of the project has the model ${model}.${known}`;
}

export function quotaLabel(resource: string): string {
  if (resource.startsWith(GPU_QUOTA)) return `${resource.slice(GPU_QUOTA.length)} GPUs`;
  if (resource === ALL_GPUS_QUOTA) return 'GPUs of all machines';
  if (resource === 'nodeclaims') return 'Node claims';
  if (resource === 'count/pods') return 'Pods, including finished ones';
  const [base = '', template] = resource.split('.template=');
  const label = QUOTA_LABELS.get(base);
  return label && template ? `${label} from ${template}` : (label ?? resource);
}

/** Returns the names of the limits: the common ones first, and then the others in alphabetical order. */
export function sortedResources(limits: Amounts = {}): string[] {
  const known = [...QUOTA_LABELS.keys()].filter((name) => Object.hasOwn(limits, name));
  const others = Object.keys(limits).filter((name) => !QUOTA_LABELS.has(name));
  return [...known, ...others.toSorted()];
}

export function quotaStatus(project: Project | undefined): QuotaStatus {
  return project?.status?.quotas ?? {};
}

function heldWhileCutOff({ allowances = [] }: QuotaStatus, resource: string, owner?: OwnerRef): string | undefined {
  let scope = 'project';
  if (owner?.user) scope = `user ${owner.user}`;
  else if (owner?.team) scope = `team ${owner.team}`;

  const held = allowances
    .filter((part) => part.cutOffSince && part.scope === scope && part.resource === resource)
    .reduce((sum, { amount = '0', used = '0' }) => sum + parseQuantity(amount) - parseQuantity(used), 0);
  return held > 0 ? String(held) : undefined;
}

/** Returns the usage of a project's own limits, followed by that of each owner. */
export function usageOf(project: Project): QuotaUsage[] {
  const status = quotaStatus(project);
  const rows = (limits: Amounts = {}, amounts: Amounts = {}, owner?: QuotaUsage['owner']) =>
    sortedResources(limits).map((resource) => {
      const used = amounts[resource] ?? '0';
      const limit = limits[resource] ?? '0';
      const ratio = parseQuantity(used) / parseQuantity(limit);
      const fraction = ratio === Infinity ? 1 : ratio || 0;
      const label = quotaLabel(resource);
      const setAside = heldWhileCutOff(status, resource, owner);
      return { project: project.metadata.name, resource, label, used, limit, fraction, owner, setAside };
    });
  const { limit, used } = status.user ?? {};
  return [
    ...rows(status.project?.limit, status.project?.used),
    ...Object.entries(used?.users ?? {}).flatMap(([user, amounts]) => rows(limit, amounts, { user })),
    ...Object.entries(used?.teams ?? {}).flatMap(([team, amounts]) => rows(limit, amounts, { team })),
  ];
}

/** Returns a number that changes when a limit changes, or anything about a tenant cluster that quotas count. */
export function usageFingerprint(projects: Project[], tenants: Tenant[]): number {
  const texts = [
    ...projects.map(({ metadata, spec, status }) =>
      JSON.stringify([metadata.uid, spec?.quotas, status?.defaultGpuQuota]),
    ),
    ...tenants.map(({ metadata, spec, status }) =>
      [
        metadata.uid,
        status?.phase,
        !status?.sleep?.sleepingSince,
        spec?.templateRef?.name,
        spec?.owner?.user,
        spec?.owner?.team,
        spec?.clusterRef?.cluster,
        status?.placement?.cluster,
      ].join(),
    ),
  ];
  let hash = 0;
  for (const text of texts) for (let i = 0; i < text.length; i++) hash = (hash * 31 + text.charCodeAt(i)) | 0;
  return hash;
}

type Quotas = { project?: Amounts; user?: Amounts } | undefined;

/** Returns the commands that change a project's limits from `before` to `after`. */
export function quotaCommands(project: string, before: Quotas, after: Quotas): string {
  const lines = (['project', 'user'] as const).flatMap((scope) => {
    const from = before?.[scope] ?? {};
    const to = after?.[scope] ?? {};
    const set = Object.keys(to).flatMap((name) => (from[name] === to[name] ? [] : `${name}=${to[name]}`));
    const unset = Object.keys(from).filter((name) => !Object.hasOwn(to, name));
    const line = (verb: string, words: string[]) =>
      words.length > 0
        ? [command('hanse', 'quota', verb, '--project', project, scope === 'user' && '--per-user', ...words)]
        : [];
    return [...line('set', set), ...line('unset', unset)];
  });
  return lines.join('\n') || command('hanse', 'quota', '--project', project);
}
