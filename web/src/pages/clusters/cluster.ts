import type { Cluster, Tenant } from '@/api/resources';
import type { Tone } from '@/components/Badge';
import { command } from '@/lib/format';
import { hostOf } from '@/lib/tenant';

export type ClusterState = 'Connected' | 'Not enrolled' | 'Offline' | 'Revoked';

export const CLUSTER_TONES: Record<ClusterState, Tone> = {
  Connected: 'success',
  'Not enrolled': 'neutral',
  Offline: 'danger',
  Revoked: 'warning',
};

export function clusterState({ status }: Cluster): ClusterState {
  if (status?.online) return 'Connected';
  if (status?.reason === 'AgentRevoked') return 'Revoked';
  return status?.phase ? 'Offline' : 'Not enrolled';
}

export function regionOf({ spec }: Cluster): string | undefined {
  return spec?.region;
}

export function clustersIn(clusters: readonly Cluster[], region: string): Cluster[] {
  return clusters.filter((cluster) => regionOf(cluster) === region);
}

/** Returns the time at which the agent last connected or was lost. */
export function lastTransition({ status }: Cluster): string | undefined {
  return status?.conditions?.find(({ type }) => type === 'AgentConnected')?.lastTransitionTime;
}

export function connectedSince(cluster: Cluster): string | undefined {
  return cluster.status?.online ? lastTransition(cluster) : undefined;
}

/** Counts the tenant clusters on each connected cluster. */
export function countTenants(tenants: readonly Tenant[]): Map<string, number> {
  const counts = new Map<string, number>();
  for (const tenant of tenants) {
    const name = hostOf(tenant);
    if (name) counts.set(name, (counts.get(name) ?? 0) + 1);
  }
  return counts;
}

/** Returns why the last agent was not allowed to enrol. */
export function enrolmentProblem({ status }: Cluster): string | undefined {
  return status?.conditions?.find((condition) => condition.type === 'AgentEnrolled' && condition.status === 'False')
    ?.message;
}

/** Returns the runtimes that the agent offers. */
export function runtimesOf({ status }: Cluster): string[] {
  if (!status?.runtime) return [];
  return status.runtime === 'helm' && status.pod ? ['helm', 'pod'] : [status.runtime];
}

/** Returns true if the agent runs in a Kubernetes cluster, and not directly on a machine. */
export function isKubernetes({ status }: Cluster): boolean {
  return status?.runtime === 'helm' || Boolean(status?.kubernetesUID);
}

/** Returns the command that installs the agent's chart and waits for the agent. */
export function connectCommand(cluster: Cluster): string {
  const region = regionOf(cluster);
  return command(
    'hanse',
    'cluster',
    'add',
    cluster.metadata.name,
    ...(region ? ['--region', region] : []),
    '--kube-context',
    'CONTEXT',
  );
}

/** Returns the helm command that installs the agent's chart for the installation at `url`. */
export function helmCommand(cluster: Cluster, url: string): string {
  const region = regionOf(cluster);
  return [
    'helm upgrade --install hanse-agent hanse-agent-VERSION.tgz',
    '--namespace hanse-agent --create-namespace --set image.repository=IMAGE',
    command('--set', `url=${url}`, ...(region ? ['--set-literal', `region=${region}`] : [])),
    command('--set-file', `token=${cluster.metadata.name}.token`),
  ].join(' \\\n  ');
}

/** Returns the command that enrols a cluster's agent with the installation at `url`. */
export function joinCommand(cluster: Cluster, url: string): string {
  const region = regionOf(cluster);
  const join = command('hanse', 'agent', 'join', url, '--install', '--token-file', `${cluster.metadata.name}.token`);
  return region ? `${join} \\\n  ${command('--region', region)}` : join;
}
