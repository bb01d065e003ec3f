import { expect, test } from 'vitest';
import { takeCensus, type Lists } from './census';

const NOW = Date.parse('2030-01-01T12:00:00Z');
const metadata = (name: string, more = {}) => ({ name, namespace: 'a', uid: name, ...more });
const cpu = (amount: string, more = {}) => ({ resources: { requests: { cpu: amount } }, ...more });
const problems = (lists: Lists) =>
  takeCensus(lists, NOW).problems.map(
    ({ subject, title, message, count }) => `${count} ${subject} ${title}: ${message}`,
  );

test.each([
  [{ containers: [cpu('500m'), cpu('1')] }, 1.5],
  [{ containers: [cpu('1')], initContainers: [cpu('3')] }, 3],
  [{ containers: [cpu('1')], initContainers: [cpu('1', { restartPolicy: 'Always' }), cpu('3')] }, 4],
  [{ containers: [cpu('1')], ...cpu('2'), overhead: { cpu: '250m' } }, 2.25],
  [{ containers: [cpu('-1'), cpu('1e999'), cpu('many'), null] }, 0],
])('a pod with %j requests %d CPUs', (spec, expected) => {
  const pods = [{ spec }, { spec, status: { phase: 'Failed' } }];
  expect(takeCensus({ pods }, NOW).used.get('requests.cpu')).toBe(expected);
});

test('a workload whose pods are rejected has the reason, for as long as it lacks pods', () => {
  const message = 'rpc error: code = PermissionDenied desc = hanse quota: exceeded quota: project';
  const failure = { type: 'ReplicaFailure', status: 'True', message };
  const set = (name: string, replicas: number) => ({
    metadata: metadata(name),
    spec: { replicas: 2 },
    status: { replicas },
  });
  expect(
    problems({
      'deployments.apps': [{ metadata: metadata('web'), status: { conditions: [failure] } }],
      'statefulsets.apps': [set('short', 1), set('recovered', 2)],
      events: ['short', 'recovered'].map((uid) => ({ involvedObject: { uid }, message })),
    }),
  ).toEqual([
    '1 Deployment web cannot create pods: Exceeded quota: project',
    '1 StatefulSet short cannot create pods: Exceeded quota: project',
  ]);
});

test('a Deployment has the rejection of its newest ReplicaSet, not the one that the user has corrected', () => {
  const conditions = [
    { type: 'ReplicaFailure', status: 'True', message: 'must specify requests.cpu' },
    { type: 'Progressing', status: 'True', message: 'ReplicaSet "web-2" is progressing.' },
  ];
  const events = [
    ['a', 'web-2', '(combined from similar events): Error creating: exceeded quota'],
    ['a', 'web-1', 'must specify requests.cpu'],
    ['b', 'web-2', 'violates PodSecurity'],
  ].map(([namespace, name, message]) => ({ involvedObject: { kind: 'ReplicaSet', namespace, name }, message }));
  expect(problems({ 'deployments.apps': [{ metadata: metadata('web'), status: { conditions } }], events })).toEqual([
    '1 Deployment web cannot create pods: Exceeded quota',
  ]);
});

test('pods of one controller share a problem, and one that has just started has none', () => {
  const pod = (name: string, status: object, more = {}) => ({ metadata: metadata(name, more), status });
  const waiting = (reason: string, more = {}) => ({
    containerStatuses: [{ name: 'c', state: { waiting: { reason } }, ...more }],
  });
  const crash = waiting('CrashLoopBackOff', {
    restartCount: 3,
    lastState: { terminated: { exitCode: 137, reason: 'OOMKilled' } },
  });
  const owned = { ownerReferences: [{ uid: 'set' }] };
  const pods = [
    pod('big', { conditions: [{ type: 'PodScheduled', status: 'False', reason: 'Unschedulable', message: 'no GPU' }] }),
    pod('web-1', crash, owned),
    pod('web-2', crash, owned),
    pod('evicted', { phase: 'Failed' }, owned),
    pod('typo', waiting('ImagePullBackOff')),
    pod('new', waiting('ContainerCreating'), { creationTimestamp: '2030-01-01T11:59:30Z' }),
    pod('stuck', waiting('ContainerCreating'), { creationTimestamp: '2030-01-01T11:00:00Z' }),
  ];
  expect(problems({ pods })).toEqual([
    '2 Pod web-1 keeps crashing: Container c had 3 restarts. It last exited with code 137 (OOMKilled).',
    '1 Pod typo cannot start: ImagePullBackOff: container c',
    '1 Pod big waits for a node: No GPU',
    '1 Pod stuck is not ready: ',
  ]);
});

test('a kind that was not read has no figure, and junk has no effect', () => {
  const junk = [null, 7, { toString: 1, metadata: [], status: { conditions: [null], allocatable: 'x' }, spec: 1 }];
  expect(takeCensus({}, NOW)).toMatchObject({ workloads: undefined, pods: undefined, nodes: undefined });
  const census = takeCensus({ pods: junk, nodes: junk, events: junk, 'jobs.batch': junk }, NOW);
  expect(census).toMatchObject({ pods: { ready: 0, total: 3 }, allocatable: new Map() });
});
