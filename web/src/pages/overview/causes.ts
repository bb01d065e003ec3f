/**
 * The failures of the installation, each with the tenant clusters that it affects. A member may read neither servers
 * nor connected clusters, so the statuses of the tenant clusters are a second source.
 */

import type { Cluster, Tenant } from '@/api/resources';
import { command, cutOffSince, sentence } from '@/lib/format';
import { paths, withSearch } from '@/lib/paths';
import { findCondition, hostOf, tenantState } from '@/lib/tenant';
import { clustersIn, regionOf } from '../clusters/cluster';
import type { Fault } from '../regions/health';
import type { Problem } from './problem';

/** Time for which a failover is listed. */
const RECENT_FAILOVER_MS = 60 * 60_000;

const code = (...words: string[]) => `\`${command('hanse', ...words)}\``;
const inRegion = (tenants: readonly Tenant[], name: string) =>
  tenants.filter(({ status }) => status?.store?.region === name);
const inGroup = (tenants: readonly Tenant[], name: string) =>
  tenants.filter(({ status }) => status?.store?.group === name);

const isOfRegion = ({ kind }: Fault) => kind === 'RegionDown' || kind === 'RegionCutOff';
const isOffline = ({ status }: Cluster) => !status?.online;

/** What the user may read of the installation. */
export interface Installation {
  tenants: readonly Tenant[];
  clusters: readonly Cluster[];
  /** Problems of the servers. Empty for a user who may not read them. */
  faults: readonly Fault[];
}

/** Returns what has failed together with a region, and the tenant clusters that any of it affects. */
function lostWith(region: string, { tenants, clusters, faults }: Installation): Pick<Problem, 'detail' | 'affected'> {
  const groups = faults.filter((fault) => fault.region === region).map(({ name }) => name);
  const hosts = clustersIn(clusters.filter(isOffline), region).map(({ metadata }) => metadata.name);
  const parts = [
    groups.length > 0 && `Store groups that are not ready: ${groups.join(', ')}.`,
    hosts.length > 0 && `Connected clusters that are offline: ${hosts.join(', ')}.`,
  ];

  const affected = new Set([...inRegion(tenants, region), ...hosts.flatMap((host) => tenantsOfHost(tenants, host))]);
  return { detail: parts.filter(Boolean).join(' ') || undefined, affected: [...affected] };
}

/** Returns the problem of a fault, for a user who may read the servers. The commands are those of `hanse doctor`. */
function faultProblem({ kind, name, text, region = '', votersRespond }: Fault, installation: Installation): Problem {
  const { tenants } = installation;
  const problem = { tone: 'danger', title: text.replace(/\.$/, ''), to: '/regions' } as const;

  switch (kind) {
    case 'RegionDown':
    case 'RegionCutOff':
      return {
        ...problem,
        ...lostWith(name, installation),
        next: `Start its machines or restore its network. If they are gone, run ${code('region', 'replace', name)}.`,
        to: withSearch('/regions', { region: name }),
      };
    case 'NoLeader':
      return {
        ...problem,
        affected: inGroup(tenants, name),
        next: `If an election does not end within seconds, run ${code('doctor')}.`,
      };
    case 'Server':
      return { ...problem, next: `Run ${code('doctor')} for the cause.`, to: withSearch('/regions', { server: name }) };
    case 'GroupNotReady':
      return {
        ...problem,
        affected: inGroup(tenants, name),
        next: votersRespond
          ? `If this lasts, run ${code('store-group', 'repair', name)}.`
          : `Start its servers. If they are lost for good, run ${code('region', 'replace', region)}.`,
      };
    case 'GroupNeedsRestore':
      return { ...problem, affected: inGroup(tenants, name), next: `Run ${code('doctor')} for the command.` };
  }
}

/** Returns a problem for each region that the tenant clusters report as cut off. */
function cutOffProblems(tenants: readonly Tenant[]): Problem[] {
  const regions = new Map<string, string>();
  for (const { status } of tenants) {
    if (status?.store?.cutOffSince) regions.set(status.store.region ?? '', status.store.cutOffSince);
  }

  return [...regions].map(([region, since]) => ({
    tone: 'danger',
    title: `Region ${region} is ${cutOffSince(since)}`,
    detail: 'Its regional tenant clusters may still work through the gateway of that region.',
    affected: inRegion(tenants, region),
    next: 'Tell an administrator. Changes take effect when the region is back.',
    to: withSearch('/tenants', { status: 'Unknown' }),
    since,
  }));
}

/** Returns a problem for each command with which the missing data of tenant clusters is restored. */
function restoreProblems(tenants: readonly Tenant[]): Problem[] {
  const commandOf = ({ status }: Tenant) => status?.store?.restoreCommand;
  const commands = new Set(tenants.flatMap((tenant) => commandOf(tenant) ?? []));

  return [...commands].map((restore) => ({
    tone: 'danger',
    title: 'Data is missing from the store, and waits for a restore',
    affected: tenants.filter((tenant) => commandOf(tenant) === restore),
    next: `An administrator must run \`${restore}\`.`,
    to: withSearch('/tenants', { status: 'Pending' }),
  }));
}

/**
 * Returns the regions whose loss explains the failures in them. A region also looks cut off if its servers respond
 * and its store group has stopped. Then the group is the cause.
 */
function lostRegions(faults: readonly Fault[]): string[] {
  const isExplained = (name: string) => faults.some(({ region, votersRespond }) => region === name && votersRespond);
  return faults.filter((fault) => isOfRegion(fault) && !isExplained(fault.name)).map(({ name }) => name);
}

/** Returns the failures of regions, servers and store groups, one for each cause. */
export function storeProblems(installation: Installation): Problem[] {
  const { faults, tenants } = installation;
  const restores = restoreProblems(tenants);
  const reported = new Set(faults.filter(isOfRegion).map(({ name }) => name));
  const elsewhere = tenants.filter(({ status }) => !reported.has(status?.store?.region ?? ''));

  const lost = lostRegions(faults);
  const causes = faults.filter((fault) =>
    isOfRegion(fault) ? lost.includes(fault.name) : !lost.includes(fault.region ?? ''),
  );

  // The tenant clusters of a group that needs a restore have the command.
  const hasCommand = (group: string) => inGroup(tenants, group).some(({ status }) => status?.store?.restoreCommand);
  const others = causes.filter(({ kind, name }) => kind !== 'GroupNeedsRestore' || !hasCommand(name));

  return [...others.map((fault) => faultProblem(fault, installation)), ...cutOffProblems(elsewhere), ...restores];
}

/** Returns the latest move of a tenant cluster, if that was a failover. */
function latestFailover({ status }: Tenant) {
  const latest = status?.placement?.history?.at(-1);
  return latest?.reason === 'Failover' ? latest : undefined;
}

/** Returns the tenant clusters that are on a connected cluster, or whose latest move was a failover from it. */
function tenantsOfHost(tenants: readonly Tenant[], name: string): Tenant[] {
  return tenants.filter((tenant) => hostOf(tenant) === name || latestFailover(tenant)?.from === name);
}

function clusterProblem({ metadata: { name }, status }: Cluster, tenants: readonly Tenant[]): Problem {
  const connected = status?.conditions?.find(({ type }) => type === 'AgentConnected');
  const affected = tenantsOfHost(tenants, name);
  return {
    tone: affected.some((tenant) => tenantState(tenant) === 'Pending') ? 'danger' : 'warning',
    title: `Connected cluster ${name} is offline`,
    detail: sentence(connected?.message ?? 'its agent has not connected yet'),
    affected,
    next: 'Start its agent or restore its network.',
    to: paths.cluster(name),
    since: connected?.lastTransitionTime,
  };
}

/** Returns the connected clusters that are offline, except those that are named under their lost region. */
export function hostProblems({ clusters, tenants, faults }: Installation): Problem[] {
  const lost = lostRegions(faults);
  const offline = clusters.filter((cluster) => isOffline(cluster) && !lost.includes(regionOf(cluster) ?? ''));

  const visible = new Set(clusters.map(({ metadata }) => metadata.name));
  const unreachable = tenants.filter((tenant) => tenant.status?.reason === 'AgentOffline');
  const hidden = new Map(unreachable.map((tenant) => [hostOf(tenant) ?? '', tenant]));
  for (const name of visible) hidden.delete(name);

  return [
    ...offline.map((cluster) => clusterProblem(cluster, tenants)),
    ...[...hidden].map(([name, tenant]): Problem => ({
      tone: 'danger',
      title: `Connected cluster ${name} is offline`,
      affected: tenantsOfHost(tenants, name),
      next: 'Tenant clusters fail over if their placement allows it. If yours stay unreachable, tell an administrator.',
      to: withSearch('/tenants', { cluster: name }),
      since: findCondition(tenant, 'Ready')?.lastTransitionTime,
    })),
  ];
}

function failoverProblem(host: string, affected: readonly Tenant[]): Problem {
  const times = affected.map((tenant) => latestFailover(tenant)?.movedAt ?? '');
  const problem = { affected, to: '/failover', since: times.toSorted().at(-1) };
  const subject = `A failover from connected cluster ${host}`;

  const isUnderWay = affected.some((tenant) => tenantState(tenant) === 'Pending' && !latestFailover(tenant)?.readyAt);
  if (!isUnderWay) return { ...problem, tone: 'info', title: `${subject} is complete` };

  return {
    ...problem,
    tone: 'danger',
    title: `${subject} is in progress`,
    next: 'Wait. If a tenant cluster is not ready within minutes, open it and read its conditions.',
  };
}

/**
 * Returns the recent failovers, by the host that was left. Once its tenant clusters are assigned to other hosts, this
 * is all that a member can see of its loss. `now` is in milliseconds since the epoch.
 */
export function failoverProblems(tenants: readonly Tenant[], now: number): Problem[] {
  const recent = tenants.filter(
    (tenant) => now - Date.parse(latestFailover(tenant)?.movedAt ?? '') < RECENT_FAILOVER_MS,
  );
  const hosts = new Set(recent.map((tenant) => latestFailover(tenant)?.from ?? ''));

  return [...hosts].map((host) => {
    const affected = recent.filter((tenant) => latestFailover(tenant)?.from === host);
    return failoverProblem(host, affected);
  });
}
