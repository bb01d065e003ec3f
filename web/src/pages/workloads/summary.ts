/** What the detail drawer shows about an object of a tenant cluster. */

import { isObject } from '@/lib/json';
import { toYaml } from '@/lib/yaml';
import { fieldEquals } from './kinds';
import { at, count, list, pairs, text, timestamp } from './untrusted';

export type Fact = [label: string, value: string];

/** Removes what the API server puts before the error of a write that exceeds a quota. */
export const plainMessage = (message: string) => message.replace(/rpc error: code = \w+ desc = hanse quota: /, '');

const joined = (entries: [string, string][]) => entries.map(([name, value]) => `${name}=${value}`).join(', ');
const texts = (values: unknown[]) => values.map((value) => text(value)).join(', ');

function replicas(object: unknown): Fact {
  return ['Replicas', `${count(object, 'status', 'readyReplicas')} of ${count(object, 'spec', 'replicas')} ready`];
}

function port(entry: unknown): string {
  return `${text(entry, 'port')}/${text(entry, 'protocol')} → ${text(entry, 'targetPort')}`;
}

const FACTS: Record<string, (object: unknown) => Fact[]> = {
  pods: (o) => [
    ['Phase', text(o, 'status', 'phase')],
    ['Message', text(o, 'status', 'message')],
    ['Node', text(o, 'spec', 'nodeName')],
    ['IP address', text(o, 'status', 'podIP')],
    ['Service account', text(o, 'spec', 'serviceAccountName')],
    ['QoS class', text(o, 'status', 'qosClass')],
  ],
  'deployments.apps': (o) => [replicas(o), ['Strategy', text(o, 'spec', 'strategy', 'type')]],
  'replicasets.apps': (o) => [replicas(o)],
  'statefulsets.apps': (o) => [replicas(o), ['Service', text(o, 'spec', 'serviceName')]],
  'daemonsets.apps': (o) => [
    ['Pods', `${count(o, 'status', 'numberReady')} of ${count(o, 'status', 'desiredNumberScheduled')} ready`],
    ['Node selector', joined(pairs(o, 'spec', 'template', 'spec', 'nodeSelector'))],
  ],
  'jobs.batch': (o) => [
    ['Pods', ['active', 'succeeded', 'failed'].map((state) => `${count(o, 'status', state)} ${state}`).join(', ')],
    ['Completions', text(o, 'spec', 'completions')],
    ['Parallelism', text(o, 'spec', 'parallelism')],
  ],
  'cronjobs.batch': (o) => [
    ['Schedule', text(o, 'spec', 'schedule')],
    ['Time zone', text(o, 'spec', 'timeZone')],
    ['Suspended', at(o, 'spec', 'suspend') === true ? 'Yes' : 'No'],
    ['Concurrency', text(o, 'spec', 'concurrencyPolicy')],
  ],
  services: (o) => [
    ['Type', text(o, 'spec', 'type')],
    ['Cluster IP', text(o, 'spec', 'clusterIP')],
    ['Ports', list(o, 'spec', 'ports').map(port).join(', ')],
    ['Selector', joined(pairs(o, 'spec', 'selector'))],
  ],
  persistentvolumeclaims: (o) => [
    ['Phase', text(o, 'status', 'phase')],
    ['Requested', text(o, 'spec', 'resources', 'requests', 'storage')],
    ['Access modes', texts(list(o, 'spec', 'accessModes'))],
    ['Storage class', text(o, 'spec', 'storageClassName')],
    ['Volume', text(o, 'spec', 'volumeName')],
  ],
  nodes: (o) => [
    ['Kubelet', text(o, 'status', 'nodeInfo', 'kubeletVersion')],
    ['Addresses', texts(list(o, 'status', 'addresses').map((entry) => at(entry, 'address')))],
    ['Allocatable', joined(pairs(o, 'status', 'allocatable'))],
    ['Taints', texts(list(o, 'spec', 'taints').map((taint) => `${text(taint, 'key')}:${text(taint, 'effect')}`))],
  ],
  secrets: (o) => [
    ['Type', text(o, 'type')],
    ['Keys', texts(pairs(o, 'data').map(([key]) => key))],
  ],
  events: (o) => [
    ['Type', text(o, 'type')],
    ['Reason', text(o, 'reason')],
    ['Object', `${text(o, 'involvedObject', 'kind')} ${text(o, 'involvedObject', 'name')}`],
    ['Message', text(o, 'message')],
    ['Count', text(o, 'count')],
  ],
};

/** Returns the main properties of an object, without those that are not set. */
export function facts(kindId: string, object: unknown): Fact[] {
  const known = Object.hasOwn(FACTS, kindId) ? FACTS[kindId]?.(object) : undefined;
  return (known ?? [['Phase', text(object, 'status', 'phase')]]).filter(([, value]) => value.trim());
}

export interface Container {
  name: string;
  image: string;
  init: boolean;
  /** `Running`, or the reason why it waits or has ended. Empty for a pod template. */
  state: string;
  restarts: number;
  /** True if it runs or has run, so that it has a log. */
  started: boolean;
}

function containerState(status: unknown): string {
  if (at(status, 'state', 'running')) return 'Running';
  return text(status, 'state', 'waiting', 'reason') || text(status, 'state', 'terminated', 'reason');
}

/** Returns the containers of a pod, or of the pod template of a workload. */
export function containers(object: unknown): Container[] {
  const template = at(object, 'spec', 'template') ?? at(object, 'spec', 'jobTemplate', 'spec', 'template') ?? object;
  const groups = [
    ['containers', 'containerStatuses'],
    ['initContainers', 'initContainerStatuses'],
    ['ephemeralContainers', 'ephemeralContainerStatuses'],
  ] as const;
  const found = groups.flatMap(([field, statuses]) =>
    list(template, 'spec', field).map((container) => {
      const name = text(container, 'name');
      const status = list(object, 'status', statuses).find((entry) => text(entry, 'name') === name);
      const image = text(container, 'image');
      const init = field === 'initContainers';
      const started = Boolean(at(status, 'state', 'running') ?? at(status, 'state', 'terminated'));
      return { name, image, init, started, state: containerState(status), restarts: count(status, 'restartCount') };
    }),
  );
  // A select throws if two of its options are equal.
  return [...new Map(found.filter(({ name }) => name).map((container) => [container.name, container])).values()];
}

/** Returns the container called `wanted`, or else the one that kubectl would choose. */
export function chooseContainer(pod: unknown, wanted: string): Container | undefined {
  const all = containers(pod);
  const preferred = text(pod, 'metadata', 'annotations', 'kubectl.kubernetes.io/default-container');
  return all.find(({ name }) => name === wanted) ?? all.find(({ name }) => name === preferred) ?? all[0];
}

/** Returns the conditions, each with whether it reports a problem. For some types, that is when they are true. */
export function conditions(object: unknown) {
  const bad = (type: string) => (/Pressure$|Unavailable$|Fail|^DisruptionTarget$/.test(type) ? 'True' : 'False');
  return list(object, 'status', 'conditions').map((condition) => ({
    type: text(condition, 'type'),
    status: text(condition, 'status'),
    problem: [bad(text(condition, 'type')), 'Unknown'].includes(text(condition, 'status')),
    reason: text(condition, 'reason'),
    message: plainMessage(text(condition, 'message')),
    lastTransitionTime: timestamp(condition, 'lastTransitionTime'),
  }));
}

const OPERATORS = new Map<string, (key: string, values: string) => string>([
  ['In', (key, values) => `${key} in (${values})`],
  ['NotIn', (key, values) => `${key} notin (${values})`],
  ['Exists', (key) => key],
  ['DoesNotExist', (key) => `!${key}`],
]);

/** Returns the query for the pods of a workload, service or node, or nothing if the object has none. */
export function podQuery(kindId: string, object: unknown): Record<string, string> | undefined {
  if (kindId === 'nodes') return { fieldSelector: fieldEquals('spec.nodeName', text(object, 'metadata', 'name')) };
  const labelSelector = podSelector(kindId, object);
  return labelSelector ? { labelSelector } : undefined;
}

/** Returns the label selector for the pods of a workload or service, or the empty string if it selects none. */
export function podSelector(kindId: string, object: unknown): string {
  if (kindId === 'services') return joined(pairs(object, 'spec', 'selector'));
  if (!/^((deployment|statefulset|daemonset|replicaset)s\.apps|jobs\.batch)$/.test(kindId)) return '';
  const expressions = list(object, 'spec', 'selector', 'matchExpressions').map((term) =>
    OPERATORS.get(text(term, 'operator'))?.(text(term, 'key'), texts(list(term, 'values'))),
  );
  return [joined(pairs(object, 'spec', 'selector', 'matchLabels')), ...expressions].filter(Boolean).join(', ');
}

const LAST_APPLIED = 'kubectl.kubernetes.io/last-applied-configuration';

/** Returns the annotations, without kubectl's copy of the object, which for a Secret contains its values. */
export function annotations(object: unknown): [string, string][] {
  return pairs(object, 'metadata', 'annotations').filter(([name]) => name !== LAST_APPLIED);
}

/** Maximum nesting depth that is shown as YAML. Deeper values could overflow the stack. */
const MAX_DEPTH = 64;
/** Maximum number of values that are shown as YAML. Formatting more would freeze the page. */
const MAX_VALUES = 50_000;
/** Maximum length of a string that is shown as YAML. A valid ConfigMap has at most 1 MiB. */
const MAX_STRING = 1_100_000;

type Hidden = (name: string, depth: number) => boolean;

function shallow(value: unknown, depth: number, hidden: Hidden, budget: { values: number; isCut?: boolean }): unknown {
  const cut = (note: string) => {
    budget.isCut = true;
    return note;
  };

  if (typeof value === 'string' && value.length > MAX_STRING) return cut('(too large)');
  if (typeof value !== 'object' || value === null) return value;
  if (depth >= MAX_DEPTH) return cut('(nested too deeply)');

  const size = Array.isArray(value) ? value.length : Object.keys(value).length;
  if (size > budget.values) return cut('(too large)');
  budget.values -= size;

  if (Array.isArray(value)) return value.map((item) => shallow(item, depth + 1, hidden, budget));
  const members = Object.entries(value).filter(([name]) => !hidden(name, depth));
  return new Map(members.map(([name, item]) => [text(name), shallow(item, depth + 1, hidden, budget)]));
}

/** Returns an object as YAML, without its managed fields. `conceal` replaces the values of a Secret. */
export function objectYaml(object: unknown, conceal: boolean): string {
  const concealed = () => Object.fromEntries(pairs(object, 'data').map(([key]) => [key, '(hidden)']));
  const shown = conceal && isObject(object) ? { ...object, data: concealed() } : object;
  const hidden = (name: string, depth: number) =>
    (name === 'managedFields' && depth === 1) || (conceal && name === LAST_APPLIED);
  return toYaml(shallow(shown, 0, hidden, { values: MAX_VALUES }));
}

/** Returns true if an object is small and flat enough to be shown in full, which editing it requires. */
export function isEditable(object: unknown): boolean {
  const budget = { values: MAX_VALUES, isCut: false };
  shallow(object, 0, () => false, budget);
  return !budget.isCut;
}

/** Returns the objects that own this one. They are in its namespace, unless their kind has none. */
export function owners(object: unknown): { group: string; kind: string; name: string }[] {
  return list(object, 'metadata', 'ownerReferences').map((owner) => ({
    group: text(owner, 'apiVersion').split('/').at(-2) ?? '',
    kind: text(owner, 'kind'),
    name: text(owner, 'name'),
  }));
}
