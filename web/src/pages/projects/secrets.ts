import type { ProjectSecret } from '@/api/resources';
import { setIn } from '@/lib/json';

export function encodeValue(text: string): string {
  return btoa(Array.from(new TextEncoder().encode(text), (byte) => String.fromCharCode(byte)).join(''));
}

/** Returns the text of a base64 value, or undefined if it is not UTF-8. */
export function decodeValue(base64: string): string | undefined {
  try {
    const bytes = Uint8Array.from(atob(base64), (character) => character.charCodeAt(0));
    return new TextDecoder('utf-8', { fatal: true, ignoreBOM: true }).decode(bytes);
  } catch {
    return undefined;
  }
}

/** Replaces the values with text that is not base64, so that the server rejects a manifest that still contains it. */
export function redactSecret(secret: ProjectSecret, stored: ProjectSecret): ProjectSecret {
  if (!secret.spec?.data) return secret;
  const entries = Object.entries(secret.spec.data).map(([key, value]) => [
    key,
    value === stored.spec?.data?.[key] ? '<hidden>' : '<new value in base64>',
  ]);
  return { ...secret, spec: { ...secret.spec, data: Object.fromEntries(entries) } };
}

export const SHARED_LABEL = 'loft.sh/sharedsecret-name';
export const VAULT_VERSION = 'loft.sh/vault-kv-version';
export const VAULT_MOUNT = 'loft.sh/vault-kv-mount-path';
export const VAULT_PATH = 'loft.sh/vault-kv-secret-path';

export type SourceKind = 'None' | 'Shared secret' | 'Vault';

export function sourceKind({ metadata: { labels, annotations } }: ProjectSecret): SourceKind {
  if (labels?.[SHARED_LABEL] !== undefined) return 'Shared secret';
  return [VAULT_VERSION, VAULT_MOUNT, VAULT_PATH].some((key) => annotations?.[key] !== undefined) ? 'Vault' : 'None';
}

/** Returns the source that a secret follows, in words. */
export function describeSource(secret: ProjectSecret): string | undefined {
  const { labels, annotations } = secret.metadata;
  const kind = sourceKind(secret);
  if (kind === 'None') return undefined;
  if (kind === 'Shared secret') return `Shared secret ${labels?.[SHARED_LABEL]}`;
  return `Vault ${annotations?.[VAULT_MOUNT]}/${annotations?.[VAULT_PATH]}`;
}

/** Returns a draft with another kind of source. A source provides the values, so edits of those are discarded. */
export function withSourceKind(draft: ProjectSecret, stored: ProjectSecret, kind: SourceKind): ProjectSecret {
  const annotations = { [VAULT_VERSION]: 'kv2', [VAULT_MOUNT]: 'secret', [VAULT_PATH]: '' };
  let next = setIn(draft, ['metadata', 'labels', SHARED_LABEL], kind === 'Shared secret' ? '' : undefined);
  for (const [key, value] of Object.entries(annotations)) {
    next = setIn(next, ['metadata', 'annotations', key], kind === 'Vault' ? value : undefined);
  }
  return kind === 'None' ? next : setIn(next, 'spec.data', stored.spec?.data);
}

/** Returns the condition that says whether the values are those of the source. */
export function syncCondition({ status }: ProjectSecret) {
  return status?.conditions?.find(({ type }) => type === 'Synced');
}
