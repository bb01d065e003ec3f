import { ACCESS_KEYS, OWNED_ACCESS_KEYS, type AccessKey, type Resource } from '@/api/resources';
import { command } from '@/lib/format';
import { kubectlApply } from '@/lib/yaml';
import { cliDuration, hasOnly, listOf, option } from '../commands';

export const DAY = 86_400;
/** Label of a key whose requests neither wake tenant clusters nor keep them awake. */
export const NO_ACTIVITY_LABEL = 'sleepmode.loft.sh/ignore-activity';
/** Longest chain of keys that were created with one another. */
const MAX_CHAIN_LENGTH = 8;

export type KeyState = 'Active' | 'Disabled' | 'Expired' | 'Invalid';

/** Returns when a key expires, by itself or by the installation's maximum lifetime. */
export const keyExpiry = ({ spec, status }: AccessKey) => status?.cappedExpires ?? spec?.expires;

export function keyState(key: AccessKey, now: number): KeyState {
  const { spec, status } = key;
  if (spec?.disabled) return 'Disabled';
  const expires = keyExpiry(key);
  if (expires && Date.parse(expires) <= now) return 'Expired';
  return status?.invalidReason ? 'Invalid' : 'Active';
}

/** Returns what kind of login or one-time link a key is, or undefined for an ordinary access key. */
export function sessionType({ spec }: AccessKey): string | undefined {
  if (spec?.type === 'Reset') return 'Password link';
  if (spec?.type === 'Link') return 'Sign-in link';
  if (spec?.binding?.browser) return 'Browser';
  return spec?.type === 'Login' ? 'CLI' : undefined;
}

/** Returns the API through which a key was read, and through which the user can therefore change it. */
export function keyResource(key: AccessKey): Resource<AccessKey> {
  return key.kind === OWNED_ACCESS_KEYS.kind ? OWNED_ACCESS_KEYS : ACCESS_KEYS;
}

export function scopeProjects({ spec }: AccessKey): string[] {
  return listOf(spec?.scope?.projects).map(({ project }) => project ?? '');
}

export function scopeTenants({ spec }: AccessKey): string[] {
  return listOf(spec?.scope?.virtualClusters).map(({ project, virtualCluster }) => `${project}/${virtualCluster}`);
}

export function describeScope(key: AccessKey): string {
  const scope = key.spec?.scope;
  const parts = [
    ...scopeProjects(key).map((project) => `${project}/*`),
    ...scopeTenants(key),
    ...listOf(scope?.spaces).map(({ project, space }) => `space ${project}/${space}`),
    ...listOf(scope?.clusters).map(({ cluster }) => `cluster ${cluster}`),
    ...listOf(scope?.roles).map(({ role }) => `role ${role}`),
  ];
  if (parts.length === 0) return 'Unrestricted';
  return parts.join(', ') + (scope?.proxyOnly ? ' (Kubernetes API only)' : '');
}

/** Returns the names of the keys that end when these keys do, including their own. */
export function endingWith(names: string[], all: readonly AccessKey[]): Set<string> {
  const ending = new Set(names);
  for (let depth = 0; depth < MAX_CHAIN_LENGTH; depth++) {
    for (const { metadata, spec } of all) if (ending.has(spec?.binding?.parent?.name ?? '')) ending.add(metadata.name);
  }
  return ending;
}

/** Returns the command that creates a key. */
export function createKeyCommand(key: AccessKey): string {
  const { metadata, spec = {} } = key;
  const { [NO_ACTIVITY_LABEL]: noActivity, ...labels } = metadata.labels ?? {};
  const rest = { ...key, metadata: { ...metadata, labels: Object.keys(labels).length > 0 ? labels : undefined } };
  const expressible =
    hasOnly(rest, ['displayName', 'user', 'team', 'ttl', 'ttlAfterLastActivity', 'scope']) &&
    Object.keys(spec?.scope ?? {}).every((part) => ['projects', 'virtualClusters'].includes(part));
  // Only the response contains the secret, so the command must print it.
  if (!expressible) return kubectlApply(key).replace('apply -f', 'create -o yaml -f');

  return command(
    'hanse',
    'key',
    'create',
    metadata.name || undefined,
    ...option('--display-name', spec?.displayName),
    ...option('--user', spec?.user),
    ...option('--team', spec?.team),
    ...option('--ttl', spec?.ttl && cliDuration(spec.ttl)),
    ...option('--idle-timeout', spec?.ttlAfterLastActivity && cliDuration(spec.ttlAfterLastActivity)),
    ...option('--only-project', ...scopeProjects(key)),
    ...option('--only-tenant', ...scopeTenants(key)),
    noActivity === 'true' && '--no-activity',
  );
}
