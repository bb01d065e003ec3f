import { expect, test } from 'vitest';
import type { Cluster } from '@/api/resources';
import { clusterState, connectCommand, connectedSince, helmCommand, joinCommand } from './cluster';

const LAB: Cluster = { metadata: { name: 'lab' }, spec: { region: 'us' } };
const TIME = '2026-01-01T00:00:00Z';

test.each([
  [{}, 'Not enrolled', undefined],
  [{ reason: 'NoAgentYet' }, 'Not enrolled', undefined],
  [{ online: true, phase: 'Initialized' }, 'Connected', TIME],
  [{ phase: 'Failed', reason: 'AgentOffline' }, 'Offline', undefined],
  [{ phase: 'Failed', reason: 'AgentRevoked' }, 'Revoked', undefined],
])('a cluster with the status %j is %s', (status, state, since) => {
  const cluster = { ...LAB, status: { ...status, conditions: [{ type: 'AgentConnected', lastTransitionTime: TIME }] } };
  expect([clusterState(cluster), connectedSince(cluster)]).toEqual([state, since]);
});

test('the join command names the region only if the cluster has one', () => {
  const url = 'https://hanse.example.com';
  expect(joinCommand(LAB, url)).toContain(`hanse agent join ${url} --install --token-file lab.token \\\n  --region us`);
  expect(joinCommand({ metadata: { name: 'lab' } }, url)).not.toContain('--region');
});

test('the commands for Kubernetes name the region only if the cluster has one', () => {
  const url = 'https://hanse.example.com';
  const bare = { metadata: { name: 'lab' } };
  expect(connectCommand(LAB)).toBe('hanse cluster add lab --region us --kube-context CONTEXT');
  expect(helmCommand(LAB, url)).toMatch(/region=us.*--set-file token=lab.token$/s);
  expect(connectCommand(bare) + helmCommand(bare, url)).not.toContain('region');
});
