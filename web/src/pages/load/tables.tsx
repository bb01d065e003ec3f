import { Text } from '@mantine/core';
import { AppLink } from '@/components/AppLink';
import { Card } from '@/components/Page';
import { Prose } from '@/components/Prose';
import { EmptyState } from '@/components/states';
import { DataTable, type Column } from '@/components/table/DataTable';
import { formatBytes, plural, sentence } from '@/lib/format';
import { paths } from '@/lib/paths';
import {
  describeUse,
  formatLatency,
  formatNumber,
  type Caller,
  type Report,
  type StoredResource,
  type TenantLoad,
  type Workload,
} from './report';
import { useContents, type Scope } from './useLoad';

/** Height at which a table scrolls, in pixels. */
const MAX_HEIGHT = 440;

/** Returns a column of figures. The server sorts and cuts the rows, so sorting them here would mislead. */
function figure<T>(header: string, cell: (row: T) => string | undefined, width = 96): Column<T> {
  return { id: header, header, width, align: 'right', cell };
}

const formatCores = (millis: number) => formatNumber(millis / 1000);

function describeSize({ size }: TenantLoad): string | undefined {
  if (!size) return undefined;
  return size.maxBytes > 0 ? `${formatBytes(size.bytes)} of ${formatBytes(size.maxBytes)}` : formatBytes(size.bytes);
}

const TENANTS: Column<TenantLoad>[] = [
  { id: 'name', header: 'Name', cell: ({ name }) => name },
  { id: 'project', header: 'Project', cell: ({ project }) => project },
  { id: 'phase', header: 'Status', width: 96, cell: ({ phase }) => phase },
  { ...figure('Requests/s', ({ load }) => formatNumber(load.requestsPerSecond)), essential: true },
  figure('Errors', ({ load }) => formatNumber(load.errors), 72),
  figure('Throttled', ({ load }) => formatNumber(load.throttled)),
  figure('Latency p99', ({ load }) => formatLatency(load.latency?.p99Ms), 104),
  figure('Size', describeSize, 170),
];

export function TenantsCard({ report: { tenants = [], tenantCount } }: { report: Report }) {
  const cut = tenantCount > tenants.length && `The first ${tenants.length} of ${tenantCount.toLocaleString('en')}.`;
  return (
    <Card title="Tenant clusters" description={cut} flush>
      <DataTable
        bare
        label="Load of tenant clusters"
        list={{ items: tenants }}
        columns={TENANTS}
        rowKey={({ project, name }) => `${project}/${name}`}
        rowLink={({ project, name }) => paths.tenant(project, name, 'load')}
        maxHeight={MAX_HEIGHT}
        empty={<EmptyState title="No tenant clusters" />}
      />
    </Card>
  );
}

const CALLERS: Column<Caller>[] = [
  { id: 'user', header: 'User', cell: ({ user }) => user },
  { id: 'request', header: 'Request', essential: true, cell: ({ request }) => request },
  {
    id: 'tenant',
    header: 'Tenant cluster',
    cell: ({ project, tenant }) => (
      <AppLink to={paths.tenant(project, tenant, 'load')} inherit>{`${project}/${tenant}`}</AppLink>
    ),
  },
  { id: 'client', header: 'Client', cell: ({ client }) => client },
  figure('Requests/s', ({ requestsPerSecond }) => formatNumber(requestsPerSecond)),
  figure('Errors', ({ errors }) => formatNumber(errors), 72),
  figure('Throttled', ({ throttled }) => formatNumber(throttled)),
];
const CALLERS_OF_ONE = CALLERS.filter(({ id }) => id !== 'tenant');

export function CallersCard({ report: { callers = [] }, scope }: { report: Report; scope: Scope }) {
  return (
    <Card
      title="Top callers"
      description="Requests of pods and nodes do not pass a gateway, and are not counted."
      flush
    >
      <DataTable
        bare
        label="Top callers"
        list={{ items: callers }}
        columns={scope.tenant ? CALLERS_OF_ONE : CALLERS}
        rowKey={({ project, tenant, user, request, client }) =>
          JSON.stringify([project, tenant, user, request, client])
        }
        maxHeight={MAX_HEIGHT}
        empty={<EmptyState title="No requests in this period" />}
      />
    </Card>
  );
}

const RESOURCES: Column<StoredResource>[] = [
  { id: 'resource', header: 'Resource', cell: ({ resource }) => resource },
  figure('Objects', ({ objects }) => formatNumber(objects)),
  figure('Size', ({ bytes }) => formatBytes(bytes)),
];

const WORKLOADS: Column<Workload>[] = [
  { id: 'name', header: 'Name', cell: ({ name }) => name },
  { id: 'namespace', header: 'Namespace', cell: ({ namespace }) => namespace },
  { id: 'kind', header: 'Kind', width: 110, cell: ({ kind }) => kind },
  figure('Pods', ({ pods }) => formatNumber(pods), 64),
  { id: 'cpu', header: 'CPU cores', width: 280, essential: true, cell: (row) => describeUse(row, 'cpu', formatCores) },
  { id: 'memory', header: 'Memory', width: 340, cell: (row) => describeUse(row, 'memory', formatBytes) },
];

/** The workloads and the largest resources of one tenant cluster. */
export function ContentsCards({ scope }: { scope: Scope }) {
  const { data, error, isPending: loading } = useContents(scope);
  const { resources, workloads } = data ?? {};
  const total = workloads?.total;

  const summary = (
    <>
      {total && (
        <Text inherit>
          {plural(total.pods, 'pod')}. CPU cores: {describeUse(total, 'cpu', formatCores)}. Memory:{' '}
          {describeUse(total, 'memory', formatBytes)}.
        </Text>
      )}
      <Prose text={sentence(workloads?.note ?? '')} />
    </>
  );

  return (
    <>
      <Card title="CPU and memory of workloads" description={summary} flush>
        <DataTable
          bare
          label="CPU and memory of workloads"
          list={{ items: workloads?.items ?? [], loading, error }}
          columns={WORKLOADS}
          rowKey={({ namespace, kind, name }) => `${namespace}/${kind}/${name}`}
          maxHeight={MAX_HEIGHT}
          empty={<EmptyState title={total ? 'No pods' : 'The pods were not read'} />}
        />
      </Card>
      <Card title="Largest resources" description={resources?.note && <Prose text={sentence(resources.note)} />} flush>
        <DataTable
          bare
          label="Largest resources"
          list={{ items: resources?.items ?? [], loading, error }}
          columns={RESOURCES}
          rowKey={({ resource }) => resource}
          maxHeight={MAX_HEIGHT}
          empty={<EmptyState title="No sizes are known" />}
        />
      </Card>
    </>
  );
}
