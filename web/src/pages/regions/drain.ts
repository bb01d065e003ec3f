import { plural } from '@/lib/format';

/** The subresource `drainplan` of a region: what remains in it, and where a drain would move that. */
export interface DrainPlan {
  /** Why a drain would be rejected. */
  refusal?: string;
  leaders?: string[];
  leases?: string[];
  tenants?: PlannedMove[];
}

export interface PlannedMove {
  project: string;
  name: string;
  from: string;
  to?: string;
  /** Why the tenant cluster cannot move. */
  blocked?: string;
  asleep?: boolean;
  /** True if only its standby, or its previous host, is in the region. */
  standby?: boolean;
}

/** Describes what remains in a region. It returns undefined if nothing does, which means that a drain is complete. */
export function remaining({ leaders = [], leases = [], tenants = [] }: DrainPlan): string | undefined {
  const blocked = tenants.filter((move) => move.blocked).length;
  const standbys = tenants.filter((move) => move.standby).length;
  const hosted = tenants.length - standbys;
  const parts = [
    leaders.length > 0 && plural(leaders.length, 'Raft leader'),
    leases.length > 0 && plural(leases.length, 'coordinator lease'),
    hosted > 0 && `${plural(hosted, 'tenant cluster')}${blocked > 0 ? ` (${blocked} blocked)` : ''}`,
    standbys > 0 && plural(standbys, 'standby', 'standbys'),
  ];
  return parts.filter(Boolean).join(', ') || undefined;
}

/** Says in a few words what a drain does with a tenant cluster. */
export function describeMove({ from, to, blocked, asleep, standby }: PlannedMove): string {
  if (blocked) return `Blocked on ${from}`;
  if (standby) return `Its standby leaves ${from}`;
  return `${from} → ${to}${asleep ? ', stays asleep' : ''}`;
}

/** Returns the moves of a plan, with those that need attention first. */
export function blockedFirst({ tenants = [] }: DrainPlan): PlannedMove[] {
  return tenants.toSorted((a, b) => Number(!a.blocked) - Number(!b.blocked));
}
