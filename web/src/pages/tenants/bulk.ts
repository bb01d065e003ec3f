import { ApiError } from '@/api/client';
import type { Tenant } from '@/api/resources';
import { plural } from '@/lib/format';

/** Most requests of a bulk action that are in flight. */
const CONCURRENCY = 4;
/** Most failures that the error names. */
const MAX_NAMED = 3;

/**
 * Returns a function that applies an action to every tenant cluster. A failure does not stop the others. If there were
 * any, the function throws an error that names them, and calling it again retries only those.
 */
export function bulkRun(tenants: Tenant[], action: (tenant: Tenant) => Promise<unknown>): () => Promise<void> {
  const remaining = new Set(tenants);
  return async () => {
    const queue = [...remaining].values();
    const failures: string[] = [];
    const work = async () => {
      for (const tenant of queue) {
        await action(tenant).then(
          () => remaining.delete(tenant),
          (error) => failures.push(`${tenant.metadata.name}: ${ApiError.from(error).message}`),
        );
      }
    };
    await Promise.all(Array.from({ length: CONCURRENCY }, work));
    if (failures.length === 0) return;
    const more = failures.length > MAX_NAMED ? `; and ${failures.length - MAX_NAMED} more` : '';
    const count = `${failures.length} of ${plural(tenants.length, 'tenant cluster')}`;
    throw new Error(`This failed for ${count}. ${failures.slice(0, MAX_NAMED).join('; ')}${more}`);
  };
}
