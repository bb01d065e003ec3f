import type { Tenant } from '@/api/resources';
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
import { failoverProblems, hostProblems, storeProblems, type Installation } from './causes';
import type { Problem } from './problem';

/** A tenant cluster that has been starting or terminating for this long is probably stuck. */
const STUCK_MS = 3 * 60_000;
/** Most objects that are listed by name for one kind of problem. */
const MAX_NAMED = 5;
/** Checks of `hanse doctor` whose failures nothing else on the overview reports. */
const OTHER_CHECKS = ['certificates', 'clock', 'disk', 'moves'];
const READ_LOGS = 'Open it, and read its conditions and logs.';
const TAKE_SNAPSHOT = 'Remove the cause. To check the storage, open Snapshots and take one.';

export interface Fleet extends Installation {
  /** The findings of `hanse doctor`. Only administrators have them. */
  findings?: readonly Finding[];
  /** Problems of the workloads in some of the tenant clusters, most serious first. */
  inside?: readonly { tenant: Tenant; problems: WorkloadProblem[] }[];
}

function tenantProblem(tenant: Tenant, now: number): Problem | undefined {
  const { name, creationTimestamp, deletionTimestamp } = tenant.metadata;
  const since = deletionTimestamp ?? findCondition(tenant, 'Ready')?.lastTransitionTime ?? creationTimestamp;
  const problem = (tone: Problem['tone'], summary: string, next: string): Problem => ({
    tone,
    title: `${name} ${summary}`,
    detail: sentence(waitingFor(tenant) ?? ''),
    next,
    to: paths.tenant(projectOf(tenant), name),
    since,
  });

  const state = tenantState(tenant);
  const isStuck = now - Date.parse(since ?? '') >= STUCK_MS;
  if (state === 'Failed') return problem('danger', 'has failed', READ_LOGS);
  if (isDegraded(tenant)) return problem('warning', 'is degraded', READ_LOGS);
  if (state === 'Terminating' && isStuck) {
    return problem('warning', 'is still terminating', 'If its host is gone, open it and force the deletion.');
  }

  const scheduledAt = tenant.status?.deletion?.scheduledAt;
  if (scheduledAt && state !== 'Terminating') {
    const detail = 'It has been inactive.';
    return { ...problem('warning', 'will be deleted', 'Use it to keep it.'), detail, since: scheduledAt };
  }

  if (state !== 'Pending') return undefined;
  if (isUnschedulable(tenant)) {
    return problem('warning', 'cannot be placed', 'Move it, or ask an administrator for a host that it may use.');
  }
  if (tenant.status?.reason === 'Unhealthy') return problem('danger', 'does not respond', READ_LOGS);
  return isStuck ? problem('warning', 'is still starting', READ_LOGS) : undefined;
}

function snapshotProblem(tenant: Tenant): Problem | undefined {
  const schedule = findCondition(tenant, 'ScheduledSnapshots');
  if (schedule?.status !== 'False') return undefined;
  return {
    tone: 'warning',
    title: `Scheduled snapshots of ${tenant.metadata.name} are failing`,
    detail: sentence(schedule.message ?? ''),
    next: TAKE_SNAPSHOT,
    to: paths.tenant(projectOf(tenant), tenant.metadata.name, 'snapshots'),
    since: schedule.lastTransitionTime,
  };
}

function historyProblem(tenant: Tenant): Problem | undefined {
  const problem = tenant.status?.history?.problem;
  if (!problem) return undefined;
  return {
    tone: 'warning',
    title: `Changes of ${tenant.metadata.name} are not being archived`,
    detail: sentence(problem),
    next: 'Remove the cause. Until then, take a snapshot before a risky change.',
    to: paths.tenant(projectOf(tenant), tenant.metadata.name, 'snapshots'),
  };
}

function workloadProblem(tenant: Tenant, [first, ...others]: WorkloadProblem[]): Problem[] {
  if (!first) return [];
  const { name } = tenant.metadata;
  const more = others.length > 0 ? ` (and ${plural(others.length, 'more problem')})` : '';
  const title = `${first.subject} in ${name} ${first.title}${more}`;
  return [{ tone: first.tone, title, detail: first.message, to: paths.tenant(projectOf(tenant), name) }];
}

/** Returns the problem if a finding says that the installation could not be restored. */
function recoveryProblem({ check, subject, status, message, remedy }: Finding): Problem | undefined {
  if (status === 'Passed' || (check !== 'backups' && check !== 'kit')) return undefined;
  const series = subject === 'installation' ? 'the installation' : subject;
  return {
    tone: status === 'Failed' ? 'danger' : 'warning',
    title: check === 'kit' ? 'Export a recovery kit' : `Check the backups of ${series}`,
    detail: sentence(message),
    next: remedy,
    to: '/operations',
  };
}

function failedCheck({ check, subject, status, message, remedy }: Finding): Problem | undefined {
  if (status !== 'Failed' || !OTHER_CHECKS.includes(check)) return undefined;
  const title = `Check the ${check} of ${subject}`;
  return { tone: 'danger', title, detail: sentence(message), next: remedy, to: '/operations' };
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
  const { tenants, clusters, faults, findings = [], inside = [] } = fleet;
  const ofStores = storeProblems(fleet);
  const ofHosts = hostProblems(fleet);

  // A tenant cluster that waits for a part of the installation is named under that part, and not again.
  const affected = new Set([...ofStores, ...ofHosts].flatMap((cause) => cause.affected ?? []));
  const unexplained = tenants.filter((tenant) => !affected.has(tenant) || tenantState(tenant) !== 'Pending');
  const unnamed = tenants.filter((tenant) => !affected.has(tenant));

  const unhealthy = withSearch('/tenants', { status: 'Failed,Pending,Terminating' });
  const problems: Problem[] = [
    ...capped(ofStores, 'more failure', faults.length > 0 ? '/regions' : unhealthy),
    ...capped(ofHosts, 'more connected cluster', clusters.length > 0 ? '/clusters' : unhealthy),
    ...capped(failoverProblems(unnamed, now), 'more failover', '/failover'),
    ...capped(
      unexplained.map((tenant) => tenantProblem(tenant, now)),
      'more tenant cluster',
      unhealthy,
    ),
    ...capped(findings.map(recoveryProblem), 'more backup schedule', '/operations'),
    ...capped(findings.map(failedCheck), 'more check', '/operations'),
    ...inside.flatMap((each) => workloadProblem(each.tenant, each.problems)),
    ...capped(tenants.map(snapshotProblem), 'more snapshot schedule', '/tenants'),
    ...capped(tenants.map(historyProblem), 'more archive', '/tenants'),
  ];
  const outdated = countBy(tenants.filter(outdatedReason), ({ spec }) => spec?.templateRef?.name ?? '');
  for (const [template, count] of [...outdated].slice(0, MAX_NAMED)) {
    const title = `${plural(count, 'tenant cluster is', 'tenant clusters are')} behind template ${template}`;
    problems.push({ tone: 'info', title, to: withSearch('/tenants', { template, version: 'Outdated' }) });
  }
  return bySeverity(problems);
}
