import { Menu } from '@mantine/core';
import { Ban, CircleCheck, Import, KeyRound, ShieldOff, Trash2 } from 'lucide-react';
import { CLUSTERS, objectPath, type Cluster } from '@/api/resources';
import { patch, remove, write } from '@/api/write';
import { ActionMenuItem } from '@/components/actions';
import { confirm } from '@/components/ConfirmDialog';
import { notifySuccess } from '@/components/notify';
import { command, plural } from '@/lib/format';
import { useGo } from '@/lib/navigation';
import { paths, withSearch } from '@/lib/paths';
import { clusterState, isKubernetes } from './cluster';
import { Lowering } from './Lowering';

/** Returns the URL of the dialog that enrols a cluster's agent. */
export function enrolPath(name: string): string {
  return withSearch(paths.cluster(name), { enrol: 'true' });
}

async function setCordoned(cluster: Cluster, cordoned: boolean): Promise<void> {
  await patch(CLUSTERS, cluster, { spec: { unusable: cordoned || null } });
  notifySuccess(`${cluster.metadata.name} ${cordoned ? 'accepts no' : 'accepts'} new tenant clusters.`);
}

function revokeAgent(cluster: Cluster): void {
  const { name } = cluster.metadata;
  confirm({
    title: `Revoke the agent of ${name}?`,
    body: (
      <Lowering cluster={cluster} removal="revocation">
        All servers disconnect the agent at once. Its tenant clusters lose access to their data until they fail over or
        an agent enrols with a new token. All tenant clusters whose keys it had get new ones, and their service account
        tokens and client certificates stop working at once.
      </Lowering>
    ),
    action: 'Revoke agent',
    danger: true,
    typeToConfirm: name,
    cli: command('hanse', 'agent', 'revoke', name),
    run: () => write(objectPath(CLUSTERS, cluster, 'agentrevocation'), { body: {} }),
  });
}

function deleteCluster(cluster: Cluster, onDeleted?: () => void): void {
  const { name } = cluster.metadata;
  confirm({
    title: `Delete ${name}?`,
    body: (
      <Lowering cluster={cluster} removal="deletion">
        {isKubernetes(cluster)
          ? 'This also revokes its agent, and cannot be undone. The agent stays installed, unless you use this command instead.'
          : 'This also revokes its agent, and cannot be undone. Stop the agent on its host afterwards.'}
      </Lowering>
    ),
    action: 'Delete cluster',
    danger: true,
    typeToConfirm: name,
    cli: isKubernetes(cluster)
      ? command('hanse', 'cluster', 'remove', name, '--kube-context', 'CONTEXT')
      : command('kubectl', '--context', 'hanse_management', 'delete', 'clusters.management.loft.sh', name),
    run: async () => {
      await remove(CLUSTERS, cluster);
      notifySuccess(`Deleted ${name}.`);
      onDeleted?.();
    },
  });
}

interface ClusterMenuProps {
  cluster: Cluster;
  /** Number of tenant clusters on it, if known. */
  tenants?: number;
  onDeleted?: () => void;
}

export function ClusterMenuItems({ cluster, tenants = 0, onDeleted }: ClusterMenuProps) {
  const go = useGo();
  const { name } = cluster.metadata;
  const may = (verb: string, subresource?: string) => ({ verb, resource: CLUSTERS, name, subresource });
  const cordoned = cluster.spec?.unusable === true;

  return (
    <>
      <ActionMenuItem icon={KeyRound} requires={may('create', 'enrolmenttoken')} onClick={() => go(enrolPath(name))}>
        Enrol agent
      </ActionMenuItem>
      {isKubernetes(cluster) && (
        <ActionMenuItem
          icon={Import}
          requires={may('update')}
          onClick={() => go(withSearch(paths.cluster(name), { adopt: 'true' }))}
        >
          Adopt a vCluster or namespace
        </ActionMenuItem>
      )}
      <ActionMenuItem
        icon={cordoned ? CircleCheck : Ban}
        requires={may('patch')}
        onClick={() => setCordoned(cluster, !cordoned)}
      >
        {cordoned ? 'Uncordon' : 'Cordon'}
      </ActionMenuItem>
      <Menu.Divider />
      <ActionMenuItem
        danger
        icon={ShieldOff}
        requires={may('create', 'agentrevocation')}
        disabledReason={clusterState(cluster) === 'Revoked' && 'The agent is already revoked.'}
        onClick={() => revokeAgent(cluster)}
      >
        Revoke agent
      </ActionMenuItem>
      <ActionMenuItem
        danger
        icon={Trash2}
        requires={may('delete')}
        disabledReason={
          tenants > 0 &&
          `It still hosts ${plural(tenants, 'tenant cluster')}. If it is lost for good, revoke its agent first.`
        }
        onClick={() => deleteCluster(cluster, onDeleted)}
      >
        Delete
      </ActionMenuItem>
    </>
  );
}
