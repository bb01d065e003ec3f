import { Stack } from '@mantine/core';
import { useQuery } from '@tanstack/react-query';
import { request } from '@/api/client';
import { Badge } from '@/components/Badge';
import { Card, Facts } from '@/components/Page';
import { EmptyState, ErrorNotice, ErrorState, Loading } from '@/components/states';
import { DataTable, type Column } from '@/components/table/DataTable';
import { formatBytes, plural } from '@/lib/format';

/** Interval between reads. Each one asks every server. */
const REFRESH_MS = 60_000;

/** The built-in storage of one server. It has no usage if the server has not responded. */
interface ServerStorage {
  name: string;
  region: string;
  usage?: { usedBytes: number; limitBytes: number; copies?: { single: number; lacking: number } };
}

/** The response of `GET /storage` (`api/src/fleet/storage.rs`). */
interface StorageStatus {
  url: string;
  regions: Record<string, string>;
  servers: ServerStorage[];
}

function CopiesBadge({ server }: { server: ServerStorage }) {
  const copies = server.usage?.copies;
  if (!copies) return <Badge tone="warning">Unknown</Badge>;

  if (copies.lacking > 0) {
    return (
      <Badge tone="warning" hint="A server is down or full.">
        {plural(copies.lacking, 'file lacks', 'files lack')} a copy
      </Badge>
    );
  }
  if (copies.single > 0) {
    return (
      <Badge tone="warning" hint="No other server may have them.">
        {plural(copies.single, 'file', 'files')} only here
      </Badge>
    );
  }
  return <Badge tone="success">Complete</Badge>;
}

const COLUMNS: Column<ServerStorage>[] = [
  { id: 'name', header: 'Server', width: 120, value: ({ name }) => name },
  { id: 'region', header: 'Region', width: 100, value: ({ region }) => region },
  {
    id: 'used',
    header: 'Built-in storage',
    width: 170,
    value: ({ usage }) => usage?.usedBytes ?? 0,
    cell: ({ usage }) => usage && `${formatBytes(usage.usedBytes)} of ${formatBytes(usage.limitBytes)}`,
  },
  { id: 'copies', header: 'Copies', cell: (server) => <CopiesBadge server={server} /> },
];

/** Shows where snapshots and backups are kept, and the state of each server's built-in storage. */
export function StorageCard() {
  const { data, error } = useQuery({
    queryKey: ['storage'],
    queryFn: () => request<StorageStatus>('/storage'),
    refetchInterval: REFRESH_MS,
  });
  if (!data) return <Card title="Storage">{error ? <ErrorState error={error} /> : <Loading />}</Card>;

  const regions = Object.entries(data.regions).map(([name, url]): [string, string] => [`Store groups in ${name}`, url]);
  return (
    <Card title="Storage" description="Where new snapshots and backups are kept. Change it with hanse storage set.">
      <Stack gap="sm">
        <ErrorNotice error={error} />
        <Facts facts={[['Installation', data.url], ...regions]} />
        <DataTable
          bare
          label="Built-in storage"
          urlPrefix="storage-"
          list={{ items: data.servers }}
          columns={COLUMNS}
          rowKey={({ name }) => name}
          maxHeight={300}
          empty={<EmptyState title="No server has responded" />}
        />
      </Stack>
    </Card>
  );
}
