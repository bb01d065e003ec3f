import { resource, type ObjectOf, type Tenant } from '@/api/resources';
import { command } from '@/lib/format';
import { projectOf } from '@/lib/tenant';
import { terminatingReason } from '../tenant/tenant';

export type Snapshot = ObjectOf<'dev.hanse.v1.VirtualClusterSnapshot'>;
export const SNAPSHOTS = resource<Snapshot>('hanse.dev/v1', 'VirtualClusterSnapshot', 'virtualclustersnapshots');

/** Age from which a tenant cluster follows the default schedule, as in services/snapshots/src/schedules.rs. */
const DEFAULT_MIN_AGE_MINUTES = 15;

/** Describes a schedule that the status does not have. `now` is in milliseconds since the epoch. */
export function describeMissingSchedule({ metadata }: Tenant, now: number): string {
  const isNew = now - Date.parse(metadata.creationTimestamp ?? '') < DEFAULT_MIN_AGE_MINUTES * 60_000;
  if (!isNew) return 'None';
  return `None yet. By default, it begins when the tenant cluster is ${DEFAULT_MIN_AGE_MINUTES} minutes old.`;
}

/** What a restore reads: a snapshot, or the history at an RFC 3339 time. */
export type Source = { snapshot: string; takenAt?: string } | { at: string };

export function sourceOf({ metadata, status }: Snapshot): Source {
  return { snapshot: metadata.name, takenAt: status?.takenAt };
}

/** Returns the field with which a request selects a source. */
export function sourceField(source: Source): { snapshot: string } | { at: string } {
  return 'at' in source ? { at: source.at } : { snapshot: source.snapshot };
}

export function restoreCommand(tenant: Tenant, source: Source, ...flags: (string | false)[]): string {
  const words = 'at' in source ? ['--at', source.at] : [source.snapshot];
  return snapshotCommand('restore', tenant, ...words, ...flags);
}

export function phaseOf({ metadata, status }: Snapshot): string {
  return metadata.deletionTimestamp ? 'Deleting' : (status?.phase ?? 'Pending');
}

export function isRestoring({ status }: Tenant): boolean {
  const restore = status?.restore;
  return Boolean(restore) && restore?.phase !== 'Completed' && restore?.phase !== 'Failed';
}

/** Returns why a tenant cluster can now neither have a snapshot taken nor be restored. */
export function busyReason(tenant: Tenant): string | false {
  return terminatingReason(tenant) || (isRestoring(tenant) && 'A restore is in progress.');
}

/** Returns why a snapshot can be neither restored nor cloned. */
export function unusableReason(snapshot: Snapshot): string | false {
  if (snapshot.metadata.deletionTimestamp) return 'This snapshot is being deleted.';
  // The file of an unreadable snapshot may be back, and a restore verifies it first.
  const phase = snapshot.status?.phase;
  return phase !== 'Completed' && phase !== 'Unreadable' && 'This snapshot has not completed.';
}

export function undeletableReason(tenant: Tenant, { metadata }: Snapshot): string | false {
  if (metadata.deletionTimestamp) return 'This snapshot is being deleted.';
  const { snapshot, safetySnapshot } = tenant.status?.restore ?? {};
  return isRestoring(tenant) && [snapshot, safetySnapshot].includes(metadata.name) && 'A restore needs this snapshot.';
}

export function snapshotCommand(verb: string, tenant: Tenant, ...words: (string | false)[]): string {
  return command('hanse', 'snapshot', verb, tenant.metadata.name, ...words, '--project', projectOf(tenant));
}

/** Returns the `generateName` of a snapshot: the tenant cluster's name and the UTC time, as for scheduled ones. */
export function namePrefix(tenant: string, now: Date): string {
  const minute = now.toISOString().slice(0, 16).replaceAll(/[-:]/g, '').replace('T', '-');
  // The server appends five characters, and a name has at most 63.
  return `${tenant.slice(0, 40)}-${minute}-`;
}
