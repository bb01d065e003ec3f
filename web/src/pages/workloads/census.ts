/** The totals and problems of what runs in a tenant cluster, computed from lists that it may have forged. */

import { excerpt, plural, sentence } from '@/lib/format';
import { GPU_RESOURCES } from '../nodes/model';
import { parseQuantity } from '../projects/quotas';
import { COMMON_KINDS, formatReference } from './kinds';
import { at, count, list, text, timestamp } from './untrusted';

/** Time after which a pod that is still starting is a problem. */
const SLOW_START_MS = 2 * 60_000;
/** Reasons for which a container waits while all is well. */
const STARTING = ['', 'ContainerCreating', 'PodInitializing'];

/** The resources that are summed. */
const RESOURCES = ['cpu', 'memory', 'ephemeral-storage', ...GPU_RESOURCES];

export const WORKLOAD_KINDS = ['deployments.apps', 'statefulsets.apps', 'daemonsets.apps', 'jobs.batch'];

/** Objects by the ID of their kind. A kind that could not be read is absent. */
export type Lists = Partial<Record<string, unknown[]>>;

/** Amounts in base units, by the name of the resource. */
type Totals = Map<string, number>;

export interface Problem {
  /** The search parameters that open the object. Of several pods with the same problem, that is the first. */
  link: { kind: string; object: string };
  namespace: string;
  /** The kind and the name of the object. */
  subject: string;
  /** What is wrong, as the predicate of `subject`. */
  title: string;
  message: string;
  tone: 'danger' | 'warning';
  /** Number of objects that have this problem. */
  count: number;
}

export interface Tally {
  ready: number;
  total: number;
}

export interface Census {
  workloads?: Tally;
  /** The pods that have not finished. */
  pods?: Tally;
  nodes?: Tally;
  /** What those pods count towards quotas, such as `requests.cpu`. */
  used: Totals;
  /** What the ready nodes offer, such as `cpu`. */
  allocatable: Totals;
  problems: Problem[];
}

function condition(object: unknown, type: string) {
  const found = list(object, 'status', 'conditions').find((each) => text(each, 'type') === type);
  if (!found) return undefined;
  const [status, reason, message] = ['status', 'reason', 'message'].map((field) => text(found, field));
  return { status, reason, message, lastTransitionTime: timestamp(found, 'lastTransitionTime') };
}

const holds = (object: unknown, type: string) => condition(object, type)?.status === 'True';
const tally = (objects: unknown[], isReady: (object: unknown) => boolean): Tally => ({
  ready: objects.filter(isReady).length,
  total: objects.length,
});

function amounts(object: unknown, ...path: string[]): Totals {
  const parsed = RESOURCES.map((name) => [name, parseQuantity(text(object, ...path, name))] as const);
  return new Map(parsed.filter(([, amount]) => Number.isFinite(amount) && amount >= 0));
}

function combine(all: Totals[], merge = (a: number, b: number) => a + b): Totals {
  const result: Totals = new Map();
  for (const totals of all) for (const [name, amount] of totals) result.set(name, merge(result.get(name) ?? 0, amount));
  return result;
}

/** Returns a pod's requests or limits as the scheduler counts them (KEP-753 and KEP-2837). */
function podAmounts(pod: unknown, field: 'requests' | 'limits'): Totals {
  const of = (container: unknown) => amounts(container, 'resources', field);

  let sidecars = combine([]);
  let peak = combine([]);
  for (const container of list(pod, 'spec', 'initContainers')) {
    const during = combine([sidecars, of(container)]);
    if (text(container, 'restartPolicy') === 'Always') sidecars = during;
    peak = combine([peak, during], Math.max);
  }

  const running = combine([sidecars, ...list(pod, 'spec', 'containers').map(of)]);
  const own = new Map([...combine([running, peak], Math.max), ...of(at(pod, 'spec'))]);
  return combine([own, amounts(pod, 'spec', 'overhead')]);
}

function problem(kindId: string, object: unknown, title: string, message: string, tone: Problem['tone']): Problem {
  const namespace = text(object, 'metadata', 'namespace');
  const name = text(object, 'metadata', 'name');
  // The store rejects a write that exceeds a quota, and the API server wraps that error.
  const plain = message
    .replace(/^(\(combined from similar events\): )?Error creating: /, '')
    .replace(/^.*?rpc error: code = \w+ desc = (hanse quota: )?/, '');
  return {
    link: { kind: kindId, object: formatReference({ kindId, namespace, name }) },
    namespace: namespace.slice(0, 63),
    subject: `${COMMON_KINDS.find(({ id }) => id === kindId)?.kind} ${name.slice(0, 253)}`,
    title,
    message: sentence(excerpt(plain) ?? ''),
    tone,
    count: 1,
  };
}

function isAvailable(kindId: string, object: unknown): boolean {
  if (kindId === 'jobs.batch') return count(object, 'status', 'ready') > 0;
  return kindId === 'daemonsets.apps'
    ? count(object, 'status', 'numberReady') >= count(object, 'status', 'desiredNumberScheduled')
    : count(object, 'status', 'readyReplicas') >= count(object, 'spec', 'replicas');
}

/** Returns true if a controller other than that of Deployments has created fewer pods than it wants. */
function lacksPods(kindId: string, object: unknown): boolean {
  const status = (field: string) => count(object, 'status', field);
  if (kindId === 'statefulsets.apps') return status('replicas') < count(object, 'spec', 'replicas');
  if (kindId === 'daemonsets.apps') return status('currentNumberScheduled') < status('desiredNumberScheduled');
  if (kindId !== 'jobs.batch' || !isActiveJob(object)) return false;
  const left = count(object, 'spec', 'completions') - status('succeeded');
  return status('active') < Math.min(count(object, 'spec', 'parallelism'), Math.max(left, 1));
}

const isActiveJob = (job: unknown) => !['Complete', 'Failed', 'Suspended'].some((type) => holds(job, type));

/** Returns the key of an event's object. A Deployment refers to its ReplicaSet only by name. */
function eventKey(event: unknown): string {
  const field = (name: string) => text(event, 'involvedObject', name);
  return field('kind') === 'ReplicaSet' ? `${field('namespace')}/${field('name')}` : field('uid');
}

/** Returns why the newest ReplicaSet is rejected. `ReplicaFailure` keeps its first message across rollouts. */
function deploymentRejection(object: unknown, rejections: Map<string, string>): string | undefined {
  const newest = condition(object, 'Progressing')?.message?.split('"', 2)[1] ?? '';
  const latest = rejections.get(`${text(object, 'metadata', 'namespace')}/${newest}`);
  return latest ?? condition(object, 'ReplicaFailure')?.message;
}

/** `rejections` has the message of the latest `FailedCreate` event, by its `eventKey`. */
function workloadProblem(kindId: string, object: unknown, rejections: Map<string, string>): Problem | undefined {
  const found = (title: string, message = '') => problem(kindId, object, title, message, 'danger');
  const rejection = holds(object, 'ReplicaFailure')
    ? deploymentRejection(object, rejections)
    : lacksPods(kindId, object) && rejections.get(text(object, 'metadata', 'uid'));
  if (rejection) return found('cannot create pods', rejection);
  if (holds(object, 'Failed')) return found('has failed', condition(object, 'Failed')?.message);
  const progress = condition(object, 'Progressing');
  return progress?.status === 'False' ? found('makes no progress', progress.message) : undefined;
}

function podProblem(pod: unknown, now: number): Problem | undefined {
  const found = (title: string, message = '', tone: Problem['tone'] = 'danger') =>
    problem('pods', pod, title, message, tone);

  if (at(pod, 'metadata', 'deletionTimestamp')) return undefined;
  if (text(pod, 'status', 'phase') === 'Failed') {
    // A controller replaces its failed pods, and reports when it gives up.
    const isOwned = list(pod, 'metadata', 'ownerReferences').length > 0;
    return isOwned ? undefined : found('has failed', text(pod, 'status', 'message'));
  }

  const scheduled = condition(pod, 'PodScheduled');
  if (scheduled?.reason === 'Unschedulable') return found('waits for a node', scheduled.message, 'warning');

  for (const status of ['initContainerStatuses', 'containerStatuses'].flatMap((field) => list(pod, 'status', field))) {
    const name = text(status, 'name');
    const reason = text(status, 'state', 'waiting', 'reason');
    // Between two back-offs, a crashing container is reported as terminated.
    const last = at(status, reason === 'CrashLoopBackOff' ? 'lastState' : 'state', 'terminated');
    if (reason === 'CrashLoopBackOff' || (count(last, 'exitCode') !== 0 && count(status, 'restartCount') > 0)) {
      const exit = last ? ` It last exited with code ${count(last, 'exitCode')} (${text(last, 'reason')}).` : '';
      return found(
        'keeps crashing',
        `Container ${name} had ${plural(count(status, 'restartCount'), 'restart')}.${exit}`,
      );
    }
    if (STARTING.includes(reason)) continue;
    return found('cannot start', `${reason}: ${text(status, 'state', 'waiting', 'message') || `container ${name}`}`);
  }

  const ready = condition(pod, 'Ready');
  const since = Date.parse(ready?.lastTransitionTime || timestamp(pod, 'metadata', 'creationTimestamp'));
  const isSlow = ready?.status !== 'True' && now - since > SLOW_START_MS;
  return isSlow ? found('is not ready', ready?.message || scheduled?.message, 'warning') : undefined;
}

/** Returns the problems of pods. The pods of one controller that have the same problem count as one. */
function podProblems(pods: unknown[], now: number): Problem[] {
  const groups = new Map<string, Problem>();
  for (const pod of pods) {
    const found = podProblem(pod, now);
    if (!found) continue;
    const owner = text(list(pod, 'metadata', 'ownerReferences')[0], 'uid') || found.subject;
    const key = [found.namespace, owner, found.title].join('/');
    const first = groups.get(key);
    groups.set(key, first ? { ...first, count: first.count + 1 } : found);
  }
  return [...groups.values()];
}

/** Summarizes the lists. `events` are those with the reason `FailedCreate`, and `now` is in milliseconds. */
export function takeCensus(lists: Lists, now: number): Census {
  const { pods, nodes, events = [] } = lists;
  const inOrder = events.toSorted((a, b) => text(a, 'lastTimestamp').localeCompare(text(b, 'lastTimestamp')));
  const rejections = new Map(inOrder.map((event) => [eventKey(event), text(event, 'message')]));

  const workloads = WORKLOAD_KINDS.flatMap((id) => (lists[id] ?? []).map((object) => ({ id, object })));
  const active = workloads.filter(({ id, object }) => id !== 'jobs.batch' || isActiveJob(object));
  const unfinished = pods?.filter((pod) => !['Succeeded', 'Failed'].includes(text(pod, 'status', 'phase')));
  const isReady = (object: unknown) => holds(object, 'Ready');

  const used = new Map<string, number>();
  for (const field of ['requests', 'limits'] as const) {
    const totals = combine((unfinished ?? []).map((pod) => podAmounts(pod, field)));
    for (const name of RESOURCES) used.set(`${field}.${name}`, totals.get(name) ?? 0);
  }

  const problems = [
    ...workloads.flatMap(({ id, object }) => workloadProblem(id, object, rejections) ?? []),
    ...podProblems(pods ?? [], now),
    ...(nodes ?? [])
      .filter((node) => !isReady(node))
      .map((node) => problem('nodes', node, 'is not ready', condition(node, 'Ready')?.message ?? '', 'warning')),
  ];

  return {
    workloads: WORKLOAD_KINDS.some((id) => lists[id])
      ? { ready: active.filter(({ id, object }) => isAvailable(id, object)).length, total: active.length }
      : undefined,
    pods: unfinished && tally(unfinished, isReady),
    nodes: nodes && tally(nodes, isReady),
    used,
    allocatable: combine((nodes ?? []).filter(isReady).map((node) => amounts(node, 'status', 'allocatable'))),
    problems: problems.toSorted((a, b) => Number(a.tone === 'warning') - Number(b.tone === 'warning')),
  };
}
