import { CircleCheck, CircleDashed, HardDrive, Plus, TriangleAlert } from 'lucide-react';
import { useMemo } from 'react';
import { useList, useObject } from '@/api/live';
import type { Tenant } from '@/api/resources';
import { ActionButton } from '@/components/actions';
import { Feed, FeedItem } from '@/components/Conditions';
import { Card } from '@/components/Page';
import { EmptyState, Loading, Notice } from '@/components/states';
import { DataTable, type Column } from '@/components/table/DataTable';
import { excerpt, plural, sentence } from '@/lib/format';
import { useSearchParams } from '@/lib/navigation';
import { tenantState } from '@/lib/tenant';
import { DefinitionLink } from '../definition/DefinitionLink';
import { definitionOf, tenantAction, terminatingReason } from '../tenant/tenant';
import { ClaimTable } from './ClaimTable';
import { JoinDialog } from './JoinDialog';
import { NODE_CLAIMS, NODE_POOL_SETS, type NodePoolSet } from './kinds';
import { countGpus, formatLimits } from './model';
import { NodeRollout } from './NodeRollout';
import { lacksPrivateNodes } from './privateNodes';

type Status = NonNullable<NodePoolSet['status']>;
type Pool = NonNullable<Status['pools']>[number];

const POOL_COLUMNS: Column<Pool>[] = [
  { id: 'name', header: 'Name', width: 130, value: (pool) => pool.name },
  { id: 'provider', header: 'Provider', width: 110, value: (pool) => pool.provider },
  {
    id: 'size',
    header: 'Size',
    width: 96,
    value: ({ quantity }) => (typeof quantity === 'number' ? `Static, ${quantity}` : 'Dynamic'),
  },
  { id: 'ready', header: 'Ready', width: 84, value: ({ ready = 0, nodes = 0 }) => `${ready} of ${nodes}` },
  { id: 'gpus', header: 'GPUs', width: 64, value: (pool) => countGpus(pool.capacity) },
  { id: 'limits', header: 'Limits', value: formatLimits },
];

/** The pools, waiting pods and claims of a tenant cluster. */
export function NodesTab({ tenant }: { tenant: Tenant }) {
  const { name, namespace } = tenant.metadata;
  const [params, update] = useSearchParams();
  const all = useList(NODE_CLAIMS, { namespace });
  const claims = useMemo(
    () => ({ ...all, items: all.items.filter(({ spec }) => spec?.vClusterRef === name) }),
    [all, name],
  );
  const { data, loading, error } = useObject(NODE_POOL_SETS, name, { namespace });
  const values = definitionOf(tenant).helmRelease?.values;
  const isDisabled = useMemo(() => lacksPrivateNodes(values), [values]);

  if (claims.loading || loading) return <Loading />;
  if (isDisabled && claims.items.length === 0) return <Disabled tenant={tenant} />;

  const join = (
    <ActionButton
      variant="default"
      icon={Plus}
      requires={tenantAction('create', tenant, 'nodetoken')}
      disabledReason={terminatingReason(tenant)}
      onClick={() => update({ dialog: 'join' }, { push: true })}
    >
      Join a machine
    </ActionButton>
  );

  return (
    <>
      {tenantState(tenant) === 'Sleeping' && (
        <Notice tone="neutral">This tenant cluster sleeps. Its pools claim no nodes until it wakes.</Notice>
      )}
      <Waiting groups={data?.status?.waiting} />
      <Buffers buffers={data?.status?.buffers} />
      <NodeRollout tenant={tenant} />
      {/* The autoscaler creates the object with its first plan. */}
      <Pools tenant={tenant} status={data?.status} error={error?.code === 404 ? undefined : error} />
      <Card title="Claims" actions={join} flush>
        <ClaimTable list={claims} ofTenant />
      </Card>
      {params.dialog === 'join' && <JoinDialog tenant={tenant} onClose={() => update({ dialog: undefined })} />}
    </>
  );
}

function Disabled({ tenant }: { tenant: Tenant }) {
  const action = (
    <DefinitionLink tenant={tenant} section="pools">
      Add a node pool
    </DefinitionLink>
  );
  return (
    <Card>
      <EmptyState icon={HardDrive} title="This tenant cluster has no private nodes" action={action}>
        With private nodes, it can have node pools and machines of your own.
      </EmptyState>
    </Card>
  );
}

function describePods(count: number, example = '') {
  const request = /^provisioningrequest:(.*)/.exec(example)?.[1];
  if (request) return `${plural(count, 'pod')} of ProvisioningRequest ${excerpt(request)}`;
  return count > 1 ? `${plural(count, 'pod')}, such as ${excerpt(example)}` : excerpt(example);
}

function Waiting({ groups = [] }: { groups: Status['waiting'] }) {
  if (groups.length === 0) return null;
  const sorted = groups.toSorted((a, b) => Number(b.isBlocked ?? false) - Number(a.isBlocked ?? false));
  return (
    <Card title="Waiting pods" flush>
      <Feed>
        {sorted.map(({ shape, example, count = 0, isBlocked, reason, message }) => (
          <FeedItem
            key={`${shape}/${reason}`}
            icon={isBlocked ? TriangleAlert : CircleDashed}
            tone={isBlocked ? 'warning' : 'neutral'}
            title={reason}
            note={describePods(count, example)}
          >
            {message && sentence(message)}
          </FeedItem>
        ))}
      </Feed>
    </Card>
  );
}

function Buffers({ buffers = [] }: { buffers: Status['buffers'] }) {
  if (buffers.length === 0) return null;
  return (
    <Card title="Spare capacity" flush>
      <Feed>
        {buffers.map(({ name = '', ready = 0, replicas = 0, isBlocked, message }) => {
          const progress = ready < replicas ? CircleDashed : CircleCheck;
          return (
            <FeedItem
              key={name}
              icon={isBlocked ? TriangleAlert : progress}
              tone={isBlocked ? 'warning' : 'neutral'}
              title={excerpt(name)}
              note={`Space for ${ready} of ${plural(replicas, 'pod')}`}
            >
              {message && sentence(message)}
            </FeedItem>
          );
        })}
      </Feed>
    </Card>
  );
}

function Pools({ tenant, status, error }: { tenant: Tenant; status?: Status; error: unknown }) {
  const pools = status?.pools ?? [];
  const hindered = pools.filter(({ reason }) => reason);

  return (
    <>
      {hindered.map(({ name, reason, message }) => (
        <Notice key={name} tone="warning" title={`Pool ${name}: ${reason}`}>
          {message && sentence(message)}
        </Notice>
      ))}
      <Card
        title="Pools"
        actions={
          <DefinitionLink tenant={tenant} section="pools">
            Edit pools
          </DefinitionLink>
        }
        flush
      >
        <DataTable
          bare
          label="Node pools"
          urlPrefix="pools-"
          maxHeight={320}
          list={{ items: pools, error }}
          columns={POOL_COLUMNS}
          defaultSort="name"
          rowKey={({ name = '' }) => name}
          empty={<EmptyState title="No active pools" />}
        />
      </Card>
    </>
  );
}
