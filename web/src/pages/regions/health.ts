import type { Region, Server, StoreGroup } from '@/api/resources';
import type { Tone } from '@/components/Badge';
import { cutOffSince, plural, sentence } from '@/lib/format';

/** The built-in Raft groups, indexed by their IDs. */
export const GROUPS = ['management', 'tenants'] as const;
export type Group = (typeof GROUPS)[number];

/** Lag in log entries from which a server counts as behind. Under load, a healthy one lags by a round trip. */
const LAG_LIMIT = 1000;

export interface ServerHealth {
  name: string;
  region: string;
  state: 'Online' | 'Behind' | 'Offline';
  /** Role in the Raft membership. */
  role: 'Voter' | 'Promoting' | 'Learner' | 'None';
  leads: Group[];
  /** Names of all groups that it leads, including those that are not built in. */
  leadsAll: string[];
  /** Log entries by which the server is behind the leader, in the group where it lags most. Unset if unknown. */
  lag?: number;
  server: Server;
}

export interface RegionHealth {
  name: string;
  state: 'Healthy' | 'Degraded' | 'Down' | 'Cut off' | 'No servers';
  tone: Tone;
  servers: ServerHealth[];
  /** Number of servers that respond. */
  online: number;
  leads: Group[];
  region?: Region;
}

export interface Quorum {
  voters: number;
  /** Number of voters that respond. */
  online: number;
  /** Number of voters that a write needs. */
  needed: number;
  held: boolean;
  /** How many more servers can fail, whichever they are. */
  serverFailures: number;
  /** How many more regions can fail, whichever they are. */
  regionFailures: number;
  /** The regions whose failure alone would end the quorum. */
  criticalRegions: string[];
}

/** Something that is wrong with the servers. */
export interface Fault {
  kind: 'NoLeader' | 'RegionDown' | 'RegionCutOff' | 'Server' | 'GroupNotReady' | 'GroupNeedsRestore';
  /** Name of the region, the server or the group. */
  name: string;
  /** The fault as a sentence. */
  text: string;
  /** Region of a store group that is not ready. */
  region?: string;
  /** True if all voters of that group respond, so that no machine is missing. */
  votersRespond?: boolean;
}

export interface RegionsSummary {
  /** Sorted by name. */
  regions: RegionHealth[];
  servers: ServerHealth[];
  quorum: Quorum;
  leaders: Partial<Record<Group, ServerHealth>>;
  state: 'Healthy' | 'Degraded' | 'No leader' | 'No quorum';
  tone: Tone;
  /** How many more failures the quorum survives, and which store groups survive fewer. */
  headline: string;
  /** What needs attention, most serious first. */
  problems: Fault[];
}

const REGION_TONES = {
  Healthy: 'success',
  Degraded: 'warning',
  Down: 'danger',
  'Cut off': 'danger',
  'No servers': 'neutral',
} as const;
const SUMMARY_TONES = {
  Healthy: 'success',
  Degraded: 'warning',
  'No leader': 'danger',
  'No quorum': 'danger',
} as const;
const collator = new Intl.Collator('en', { numeric: true });

/** Returns the name of a group's leader. A deposed leader can still claim the role, but only for an earlier term. */
function leaderOf(servers: readonly Server[], id: number): string | undefined {
  const claims = servers.flatMap(({ metadata, status }) => {
    const progress = status?.groups?.find(({ group = 0 }) => group === id);
    return status?.online && progress?.role === 'Leader' ? [{ name: metadata.name, term: progress.term ?? 0 }] : [];
  });
  return claims.toSorted((a, b) => b.term - a.term)[0]?.name;
}

function addedGroups({ status }: Server) {
  return (status?.replicas ?? []).filter(({ group = 0 }) => group >= GROUPS.length);
}

/** Describes the store groups that survive fewer failures than the quorum. */
function weakerGroups(all: ServerHealth[], { serverFailures, regionFailures }: Quorum): string[] {
  const groups = new Map(all.flatMap(({ server }) => addedGroups(server)).map(({ name, voters }) => [name, voters]));
  return [...groups].flatMap(([group, voters = []]) => {
    const online = all.filter(({ name, state }) => voters.includes(name) && state !== 'Offline');
    const spare = online.length - Math.floor(voters.length / 2) - 1;
    if (spare < 0) return [];
    if (spare < serverFailures) return `Store group ${group} stops without ${spare + 1} of its servers.`;
    const [home, other] = new Set(online.map(({ region }) => region));
    return regionFailures > 0 && !other ? `Store group ${group} stops without region ${home}.` : [];
  });
}

function serverHealth(server: Server, leaders: (string | undefined)[], all: readonly Server[]): ServerHealth {
  const { metadata, spec, status } = server;
  const lags = status?.online ? (status.groups ?? []).flatMap(({ lag }) => lag ?? []) : [];
  const lag = lags.length > 0 ? Math.max(...lags) : undefined;
  let state: ServerHealth['state'] = 'Offline';
  if (status?.online) state = (lag ?? 0) >= LAG_LIMIT ? 'Behind' : 'Online';

  const leads = GROUPS.filter((_, id) => leaders[id] === metadata.name);
  const others = addedGroups(server).filter(({ group = 0 }) => leaderOf(all, group) === metadata.name);

  return {
    name: metadata.name,
    region: spec?.region ?? '',
    state,
    role: status?.role ?? 'None',
    leads,
    leadsAll: [...leads.map(sentence), ...others.map(({ name = '' }) => name)],
    lag,
    server,
  };
}

function regionHealth(name: string, servers: ServerHealth[], region: Region | undefined): RegionHealth {
  const online = servers.filter(({ state }) => state !== 'Offline').length;
  let state: RegionHealth['state'] = servers.every((server) => server.state === 'Online') ? 'Healthy' : 'Degraded';
  if (online === 0) state = servers.length > 0 ? 'Down' : 'No servers';
  if (region?.status?.cutOffSince) state = 'Cut off';
  const leads = GROUPS.filter((group) => servers.some((server) => server.leads.includes(group)));
  return { name, state, tone: REGION_TONES[state], servers, online, leads, region };
}

function quorumOf(regions: RegionHealth[]): Quorum {
  const voters = regions.flatMap(({ servers }) => servers).filter(({ role }) => role === 'Voter');
  const responding = voters.filter(({ state }) => state !== 'Offline');
  const needed = Math.floor(voters.length / 2) + 1;
  const spare = responding.length - needed;
  const votes = regions.map(({ name }) => ({ name, count: responding.filter(({ region }) => region === name).length }));

  // In the worst case, the regions with the most votes fail first.
  let regionFailures = 0;
  let lost = 0;
  for (const { count } of votes.toSorted((a, b) => b.count - a.count)) {
    lost += count;
    if (lost <= spare) regionFailures++;
  }

  return {
    voters: voters.length,
    online: responding.length,
    needed,
    held: spare >= 0,
    serverFailures: Math.max(spare, 0),
    regionFailures,
    criticalRegions: spare < 0 ? [] : votes.filter(({ count }) => count > spare).map(({ name }) => name),
  };
}

function headlineOf({ held, online, needed, serverFailures, regionFailures, criticalRegions }: Quorum): string {
  // The server that answers may be the one that is cut off, while the others still accept writes.
  if (!held) return `This server accepts no writes: it reaches ${plural(online, 'voter')} and needs ${needed}.`;
  if (serverFailures === 0) return 'The quorum survives no further failure.';
  const survives = `The quorum survives the loss of any ${plural(serverFailures, 'server')}`;
  return regionFailures > 0
    ? `${survives} or any ${plural(regionFailures, 'region')}.`
    : `${survives}, but not of region ${criticalRegions.join(' or ')}.`;
}

function regionProblems({ name, state, region }: RegionHealth): Fault[] {
  const since = region?.status?.cutOffSince;
  if (since) return [{ kind: 'RegionCutOff', name, text: `Region ${name} is ${cutOffSince(since)}.` }];
  return state === 'Down' ? [{ kind: 'RegionDown', name, text: `Region ${name} is down.` }] : [];
}

function problemsOf(regions: RegionHealth[], leaderless: Group[]): Fault[] {
  const servers = regions.filter(({ online }) => online > 0).flatMap((region) => region.servers);
  const inState = (wanted: ServerHealth['state']) => servers.filter(({ state }) => state === wanted);
  const ofServer = (name: string, text: string): Fault => ({ kind: 'Server', name, text: `Server ${name} ${text}.` });
  return [
    ...leaderless.map((name): Fault => ({ kind: 'NoLeader', name, text: `The ${name} group has no leader.` })),
    ...regions.flatMap(regionProblems),
    ...inState('Offline').map(({ name }) => ofServer(name, 'does not respond')),
    ...inState('Behind').map(({ name, lag = 0 }) => ofServer(name, `is ${plural(lag, 'entry', 'entries')} behind`)),
    ...servers.flatMap(({ name, server }) => {
      const settings = server.status?.differingSettings ?? [];
      return settings.length > 0 ? [ofServer(name, `differs from the others in ${settings.join(', ')}`)] : [];
    }),
  ];
}

/** A regional group can be lost although all servers respond, because its own have been removed. */
function groupProblems({ metadata: { name }, spec, status }: StoreGroup, servers: ServerHealth[]): Fault[] {
  if (spec?.class === 'MultiRegion' || !status?.established) return [];
  if (!status.ready) {
    const responds = (voter: string) => servers.some((server) => server.name === voter && server.state !== 'Offline');
    const text = `Store group ${name} is not ready.`;
    return [{ kind: 'GroupNotReady', name, text, region: spec?.region, votersRespond: spec?.voters?.every(responds) }];
  }
  if (!status.restoreCommand) return [];
  return [{ kind: 'GroupNeedsRestore', name, text: `Store group ${name} needs a restore.` }];
}

/** Returns the health of the regions and of the quorum. Without `regions`, those that have no server are left out. */
export function summarizeRegions(
  servers: readonly Server[],
  regions: readonly Region[] = [],
  storeGroups: readonly StoreGroup[] = [],
): RegionsSummary {
  const leaderNames = GROUPS.map((_, id) => leaderOf(servers, id));
  const all = servers.map((server) => serverHealth(server, leaderNames, servers));
  all.sort((a, b) => collator.compare(a.region, b.region) || collator.compare(a.name, b.name));

  const objects = new Map(regions.map((region) => [region.metadata.name, region]));
  const names = [...new Set([...objects.keys(), ...all.map(({ region }) => region)])].toSorted(collator.compare);
  const serversIn = (name: string) => all.filter(({ region }) => region === name);
  const health = names.map((name) => regionHealth(name, serversIn(name), objects.get(name)));

  const quorum = quorumOf(health);
  const leaderless = quorum.held ? GROUPS.filter((_, id) => !leaderNames[id]) : [];
  const problems = [...problemsOf(health, leaderless), ...storeGroups.flatMap((group) => groupProblems(group, all))];

  let state: RegionsSummary['state'] = problems.length > 0 ? 'Degraded' : 'Healthy';
  if (leaderless.length > 0) state = 'No leader';
  if (!quorum.held) state = 'No quorum';

  return {
    regions: health,
    servers: all,
    quorum,
    leaders: Object.fromEntries(all.flatMap((server) => server.leads.map((group) => [group, server]))),
    state,
    tone: SUMMARY_TONES[state],
    headline: [headlineOf(quorum), ...weakerGroups(all, quorum)].join(' '),
    problems,
  };
}
