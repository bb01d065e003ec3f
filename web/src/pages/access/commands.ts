import type { KubeObject } from '@/api/resources';

/**
 * Returns true if a command's options can express the whole object, which has no labels or annotations and only these
 * fields in its spec. Otherwise a form shows the kubectl command.
 */
export function hasOnly({ metadata, spec }: KubeObject & { spec?: object }, fields: string[]): boolean {
  return !metadata.labels && !metadata.annotations && Object.keys(spec ?? {}).every((key) => fields.includes(key));
}

/** Returns the words of an option, once for each value. The YAML editor can put a value of any type here. */
export function option(flag: string, ...values: unknown[]): string[] {
  return values.flatMap((value) => (value ? [flag, String(value)] : []));
}

/** Returns a list from a draft, or an empty one if the YAML editor has put something else in its place. */
export function listOf<T>(value: T[] | undefined): T[] {
  return Array.isArray(value) ? value.filter((item) => item !== null) : [];
}

/** Formats seconds exactly, as the CLI accepts them: `30d`, `90m`. */
export function cliDuration(seconds: number): string {
  const units = [
    ['d', 86_400],
    ['h', 3600],
    ['m', 60],
  ] as const;
  const [suffix, size] = units.find(([, length]) => seconds % length === 0) ?? ['s', 1];
  return `${seconds / size}${suffix}`;
}
