import type { Tenant } from '@/api/resources';
import type { Tone } from '@/components/Badge';
import { formatDuration, plural } from '@/lib/format';
import { projectOf, tenantState } from '@/lib/tenant';
import type { Drill, HostChange } from './kinds';

/** Most entries of the timeline. The newest are kept. */
export const MAX_ENTRIES = 100;
/** Failovers or drain moves out of one region form one entry while they are at most this far apart. */
const GROUP_GAP_MS = 60_000;

export type Reason = NonNullable<HostChange['reason']>;
export type Kind = Reason | 'Drill';

export const KIND_TONES: Record<Kind, Tone> = { Failover: 'danger', Drain: 'warning', Move: 'neutral', Drill: 'info' };

/** One change of a tenant cluster's host. */
export interface Relocation extends HostChange {
  project: string;
  name: string;
  reason: Reason;
  /** True while the control plane is starting on the new host. */
  pending: boolean;
}

/** A drill, a move, or the failovers or drain moves that had one cause. Times are milliseconds since the epoch. */
export interface Entry {
  key: string;
  kind: Kind;
  /** Region that was lost, drained, left or isolated. */
  region: string;
  start: number;
  /** Infinity while it is in progress. */
  end: number;
  relocations: Relocation[];
  drill?: Drill;
}

const millis = (time: string | undefined) => Date.parse(time ?? '');

/** Returns the changes of a tenant cluster's host, oldest first. */
export function relocationsOf(tenant: Tenant): Relocation[] {
  const history = tenant.status?.placement?.history ?? [];
  const mayStart = ['Pending', 'Ready'].includes(tenantState(tenant));
  return history.map((change, index) => ({
    ...change,
    project: projectOf(tenant),
    name: tenant.metadata.name,
    reason: change.reason ?? 'Failover',
    pending: mayStart && index === history.length - 1 && !change.readyAt && !change.asleep,
  }));
}

function groupRelocations(relocations: Relocation[]): Entry[] {
  const dated = relocations.map((relocation) => ({ relocation, movedAt: millis(relocation.movedAt) }));
  const sorted = dated.filter(({ movedAt }) => !Number.isNaN(movedAt)).toSorted((a, b) => a.movedAt - b.movedAt);

  const entries: Entry[] = [];
  const latest = new Map<string, { entry: Entry; movedAt: number }>();
  for (const { relocation, movedAt } of sorted) {
    const { project, name, epoch, reason: kind, fromRegion: region = '', lostAt, readyAt, pending } = relocation;
    const start = millis(lostAt) || movedAt;
    const end = pending ? Infinity : millis(readyAt) || movedAt;

    const previous = kind === 'Move' ? undefined : latest.get(`${kind}/${region}`);
    let entry = previous && movedAt - previous.movedAt <= GROUP_GAP_MS ? previous.entry : undefined;
    if (!entry) {
      entry = { key: `${project}/${name}/${epoch}`, kind, region, start, end, relocations: [] };
      entries.push(entry);
    }

    entry.relocations.push(relocation);
    entry.start = Math.min(entry.start, start);
    entry.end = Math.max(entry.end, end);
    latest.set(`${kind}/${region}`, { entry, movedAt });
  }
  return entries;
}

export function isFinished({ status }: Drill): boolean {
  return status?.phase === 'Succeeded' || status?.phase === 'Failed';
}

function drillEntry(drill: Drill): Entry {
  const { metadata, spec, status } = drill;
  const start = millis(status?.startedAt ?? metadata.creationTimestamp);
  const end = isFinished(drill) ? millis(status?.finishedAt) || start : Infinity;
  return { key: metadata.name, kind: 'Drill', region: spec?.region ?? '', start, end, relocations: [], drill };
}

/** Returns all entries, newest first. */
export function buildTimeline(tenants: readonly Tenant[], drills: readonly Drill[]): Entry[] {
  const entries = [...groupRelocations(tenants.flatMap(relocationsOf)), ...drills.map(drillEntry)];
  return entries.filter(({ start }) => !Number.isNaN(start)).toSorted((a, b) => b.start - a.start);
}

export function entryTitle({ kind, region, relocations }: Entry): string {
  const names = new Set(relocations.map(({ project, name }) => `${project}/${name}`));
  const subject = names.size === 1 ? relocations[0]?.name : plural(names.size, 'tenant cluster');
  const titles: Record<Kind, string> = {
    Failover: `${subject} failed over from ${region}`,
    Drain: `${subject} left the drained region ${region}`,
    Move: `${subject} ${relocations[0]?.failback ? 'returned to its requested region' : 'was moved'}`,
    Drill: `Drill: loss of ${region}`,
  };
  return titles[kind];
}

/** Formats milliseconds as `0.4 s`, `14 s` or `5m`. */
export function formatMillis(duration: number): string {
  const seconds = Math.max(duration, 0) / 1000;
  return seconds >= 120 ? formatDuration(seconds) : `${Number(seconds.toFixed(seconds < 10 ? 1 : 0))} s`;
}

/** Describes how a change of host ended. The time of a failover counts from the loss of the previous host. */
export function outcome(relocation: Relocation): string {
  const { asleep, pending, lostAt, movedAt, readyAt, failure, promoted, from = '' } = relocation;
  if (failure) {
    const result = outcome({ ...relocation, failure: undefined, lostAt: undefined });
    return `${result}; it failed on ${from}: ${failure}`;
  }

  if (asleep) return 'reassigned while asleep';
  if (pending) return 'starting';
  if (!readyAt) return 'did not become ready there';

  const duration = formatMillis(millis(readyAt) - millis(lostAt ?? movedAt));
  if (promoted && lostAt) return `its standby became the host ${duration} after the loss`;
  if (promoted) return 'switched to a running API server';
  return lostAt ? `ready ${duration} after the host was lost` : `ready after ${duration}`;
}

/** Names a connected cluster, with its region unless that has the same name. */
export function describeHost(cluster: string | undefined, region: string | undefined): string {
  return region && region !== cluster ? `${cluster} (${region})` : (cluster ?? '');
}
