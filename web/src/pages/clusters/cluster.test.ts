import { expect, test } from 'vitest';
import type { Cluster } from '@/api/resources';
import { servers } from '../regions/testing';
import { agentConfig, clusterState, connectedSince } from './cluster';

const LAB: Cluster = { metadata: { name: 'lab', annotations: { 'hanse.dev/region': 'us' } } };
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

test("agent.toml names three servers that respond, starting in the cluster's region", () => {
  const config = agentConfig(LAB, servers('ap:v eu:Lv us:xv'));
  expect([...config.matchAll(/^name = "(.+)"$/gm)].map((match) => match[1])).toEqual(['us-2', 'ap-1', 'eu-1']);
  expect(config).toMatch(/^cluster = "lab"\nregion = "us"\n/);
  expect(config).not.toContain('#');
});

test('agent.toml points out an address that agents cannot use', () => {
  const server = { metadata: { name: 'eu-1' }, spec: { region: 'eu', tunnel: 'eu.example.com:8445' } };
  const config = agentConfig({ metadata: { name: 'lab' } }, [server]);
  expect(config).toContain('address = "eu.example.com:8445"  # Use the IP address');
  expect(config).toMatch(/^cluster = "lab"\ndata_dir/);
});
