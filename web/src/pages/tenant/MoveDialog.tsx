import { Select, Text } from '@mantine/core';
import { useQuery } from '@tanstack/react-query';
import { useState } from 'react';
import { request } from '@/api/client';
import { apiPath, objectPath, PROJECTS, TENANTS, type Cluster, type Tenant } from '@/api/resources';
import { write } from '@/api/write';
import { useGo } from '@/lib/navigation';
import { hostOf, isUnschedulable, projectOf, runtimeOf, tenantState } from '@/lib/tenant';
import { regionOf, runtimesOf } from '../clusters/cluster';
import { CheckedDialog } from '../failover/CheckedDialog';
import { describeHost } from '../failover/timeline';
import { tenantAction, tenantCommand, tenantPath } from './tenant';

function effectOfMove(tenant: Tenant): string {
  const state = tenantState(tenant);
  if (state === 'Sleeping') return 'It stays asleep, and wakes on the new host.';
  if (state === 'Ready' && runtimeOf(tenant) !== 'helm') {
    return 'It keeps serving while an API server starts on the new host. Then watches reconnect.';
  }
  return 'Its control plane restarts on the new host. New requests wait meanwhile, and watches reconnect.';
}

export function MoveDialog({ tenant, onClose }: { tenant: Tenant; onClose: () => void }) {
  const go = useGo();
  const [cluster, setCluster] = useState('');
  const path = apiPath(PROJECTS, { name: projectOf(tenant), subresource: 'clusters' });
  const { data, error } = useQuery({ queryKey: [path], queryFn: () => request<{ clusters?: Cluster[] }>(path) });

  const { name } = tenant.metadata;
  const host = hostOf(tenant);
  const isUnplaced = isUnschedulable(tenant);
  const fits = (runtime: string) => (runtime === 'helm') === (runtimeOf(tenant) === 'helm');
  const choices = (data?.clusters ?? [])
    .filter((other) => isUnplaced || (other.metadata.name !== host && runtimesOf(other).some(fits)))
    .map((other) => ({ value: other.metadata.name, label: describeHost(other.metadata.name, regionOf(other)) }));

  return (
    <CheckedDialog
      title={`Move ${name}`}
      action="Move"
      requires={tenantAction('update', tenant)}
      inputs={[tenant.metadata.uid, cluster]}
      incomplete={cluster ? undefined : 'Choose a connected cluster.'}
      accepted={`${cluster} can host ${name}.`}
      cli={tenantCommand('move', tenant, '--to', cluster)}
      run={(options) => write(objectPath(TENANTS, tenant, 'move'), { body: { cluster }, ...options })}
      onDone={() => go(tenantPath(tenant, 'placement'), { replace: true })}
      onClose={onClose}
    >
      {isUnplaced ? (
        <Text>It has no host yet. Your choice replaces the cluster and the region that it asks for.</Text>
      ) : (
        <Text>
          Its host is {describeHost(host, tenant.status?.placement?.region)}. {effectOfMove(tenant)} Its objects,
          certificates and kubeconfigs stay the same.
        </Text>
      )}
      {runtimeOf(tenant) === 'helm' && <Text>All of its pods restart, and its volumes on {host} are deleted.</Text>}
      <Select
        label="Move to"
        placeholder="Choose a connected cluster"
        nothingFoundMessage={data && 'The project allows no other connected cluster with the same runtime.'}
        data={choices}
        value={cluster || null}
        error={error?.message}
        onChange={(value) => setCluster(value ?? '')}
      />
    </CheckedDialog>
  );
}
