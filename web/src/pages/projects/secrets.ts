import type { ProjectSecret } from '@/api/resources';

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
