import type { Cluster, Tenant } from '@/api/resources';
import { countBy } from '@/lib/count';
import { plural, sentence } from '@/lib/format';
import { paths, withSearch } from '@/lib/paths';
import {
  findCondition,
  isDegraded,
  isUnschedulable,
  outdatedReason,
  projectOf,
  tenantState,
  waitingFor,
} from '@/lib/tenant';
import type { Finding } from '../operations/diagnostics';
import type { Problem as WorkloadProblem } from '../workloads/census';

/** A tenant cluster that has been starting or terminating for this long is probably stuck. */
const STUCK_MS = 3 * 60_000;
/** Most objects that are listed by name for one kind of problem. */
const MAX_NAMED = 5;

/** Something that a user should look at. */
export interface Problem {
  tone: 'danger' | 'warning' | 'info';
  title: string;
  detail?: string;
  /** The page on which to act. */
  to: string;
  since?: string | null;
}

export interface Fleet {
  tenants: readonly Tenant[];
  clusters: readonly Cluster[];
  /** Problems of the servers, as sentences. */
  regionProblems: readonly string[];
  /** The findings of `hanse doctor`. Only administrators have them. */
  findings?: readonly Finding[];
  /** Problems of the workloads in some of the tenant clusters, most serious first. */
  inside?: readonly { tenant: Tenant; problems: WorkloadProblem[] }[];
}

function tenantProblem(tenant: Tenant, now: number): Problem | undefined {
  const { name, creationTimestamp, deletionTimestamp } = tenant.metadata;
  const since = deletionTimestamp ?? findCondition(tenant, 'Ready')?.lastTransitionTime ?? creationTimestamp;
  const problem = (tone: Problem['tone'], summary: string): Problem => ({
    tone,
    title: `${name} ${summary}`,
    detail: sentence(waitingFor(tenant) ?? ''),
    to: paths.tenant(projectOf(tenant), name),
    since,
  });

  const state = tenantState(tenant);
  const isStuck = now - Date.parse(since ?? '') >= STUCK_MS;
  if (state === 'Failed') return problem('danger', 'has failed');
  if (isDegraded(tenant)) return problem('warning', 'is degraded');
  if (state === 'Terminating' && isStuck) return problem('warning', 'is still terminating');

  const scheduledAt = tenant.status?.deletion?.scheduledAt;
  if (scheduledAt && state !== 'Terminating') {
    const detail = 'It has been inactive. Use it to keep it.';
    return { ...problem('warning', 'will be deleted'), detail, since: scheduledAt };
  }

  if (state !== 'Pending') return undefined;
  if (isUnschedulable(tenant)) return problem('warning', 'cannot be placed');
  return isStuck ? problem('warning', 'is still starting') : undefined;
}

function snapshotProblem(tenant: Tenant): Problem | undefined {
  const schedule = findCondition(tenant, 'ScheduledSnapshots');
  if (schedule?.status !== 'False') return undefined;
  return {
    tone: 'warning',
    title: `Scheduled snapshots of ${tenant.metadata.name} are failing`,
    detail: sentence(schedule.message ?? ''),
    to: paths.tenant(projectOf(tenant), tenant.metadata.name, 'snapshots'),
    since: schedule.lastTransitionTime,
  };
}

function workloadProblem(tenant: Tenant, [first, ...others]: WorkloadProblem[]): Problem[] {
  if (!first) return [];
  const { name } = tenant.metadata;
  const more = others.length > 0 ? ` (and ${plural(others.length, 'more problem')})` : '';
  const title = `${first.subject} in ${name} ${first.title}${more}`;
  return [{ tone: first.tone, title, detail: first.message, to: paths.tenant(projectOf(tenant), name) }];
}

function clusterProblem({ metadata, status }: Cluster): Problem | undefined {
  const connected = status?.conditions?.find(({ type }) => type === 'AgentConnected');
  if (status?.online) return undefined;
  return {
    tone: 'warning',
    title: `Connected cluster ${metadata.name} is offline`,
    detail: sentence(connected?.message ?? 'its agent has not connected yet'),
    to: paths.cluster(metadata.name),
    since: connected?.lastTransitionTime,
  };
}

/** Returns the problem if a finding says that the installation could not be restored. */
function recoveryProblem({ check, subject, status, message }: Finding): Problem | undefined {
  if (status === 'Passed' || (check !== 'backups' && check !== 'kit')) return undefined;
  const series = subject === 'installation' ? 'the installation' : subject;
  return {
    tone: status === 'Failed' ? 'danger' : 'warning',
    title: check === 'kit' ? 'Export a recovery kit' : `Check the backups of ${series}`,
    detail: sentence(message),
    to: '/operations',
  };
}

/** Keeps the most serious problems, and replaces the others with one link to their list. */
function capped(candidates: (Problem | undefined)[], noun: string, to: string): Problem[] {
  const problems = bySeverity(candidates.filter((problem) => problem !== undefined));
  const more = problems.length - MAX_NAMED;
  if (more <= 1) return problems;
  return [...problems.slice(0, MAX_NAMED), { tone: 'warning', title: `${plural(more, noun)} need attention`, to }];
}

function bySeverity(problems: Problem[]): Problem[] {
  const rank = { danger: 0, warning: 1, info: 2 };
  return problems.toSorted((a, b) => rank[a.tone] - rank[b.tone]);
}

/** Returns what needs attention, most serious first. `now` is in milliseconds since the epoch. */
export function findProblems(fleet: Fleet, now: number): Problem[] {
  const { tenants, clusters, regionProblems, findings = [], inside = [] } = fleet;
  const unhealthy = withSearch('/tenants', { status: 'Failed,Pending,Terminating' });
  const problems: Problem[] = [
    ...regionProblems.map((text): Problem => ({ tone: 'danger', title: text.replace(/\.$/, ''), to: '/regions' })),
    ...capped(findings.map(recoveryProblem), 'more backup schedule', '/operations'),
    ...capped(clusters.map(clusterProblem), 'more connected cluster', '/clusters'),
    ...capped(
      tenants.map((tenant) => tenantProblem(tenant, now)),
      'more tenant cluster',
      unhealthy,
    ),
    ...inside.flatMap((each) => workloadProblem(each.tenant, each.problems)),
    ...capped(tenants.map(snapshotProblem), 'more snapshot schedule', '/tenants'),
  ];
  const outdated = countBy(tenants.filter(outdatedReason), ({ spec }) => spec?.templateRef?.name ?? '');
  for (const [template, count] of [...outdated].slice(0, MAX_NAMED)) {
    const title = `${plural(count, 'tenant cluster is', 'tenant clusters are')} behind template ${template}`;
    problems.push({ tone: 'info', title, to: withSearch('/tenants', { template, version: 'Outdated' }) });
  }
  return bySeverity(problems);
}
