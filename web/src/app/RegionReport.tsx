import { useQuery } from '@tanstack/react-query';
import { request } from '@/api/client';
import { Card } from '@/components/Page';
import { DataTable, type Column } from '@/components/table/DataTable';
import { cutOffSince, formatDuration } from '@/lib/format';

type RegionalTenant = Record<'project' | 'name' | 'phase' | 'message' | 'cluster', string> & { ageSeconds: number };

interface Report {
  region: string;
  cutOffSince: string | null;
  credentialsExpire: string | null;
  tenants: RegionalTenant[];
}

const COLUMNS: Column<RegionalTenant>[] = [
  { id: 'name', header: 'Name', value: ({ name }) => name },
  { id: 'phase', header: 'Status', essential: true, value: ({ phase }) => phase },
  { id: 'age', header: 'Age of status', value: (t) => t.ageSeconds, cell: (t) => formatDuration(t.ageSeconds) },
  { id: 'project', header: 'Project', value: ({ project }) => project },
  { id: 'cluster', header: 'Placement', value: ({ cluster }) => cluster },
  { id: 'message', header: 'Details', wideOnly: true, value: ({ message }) => message },
];

/** The tenant clusters that the server still serves while it is cut off. It does not need the management API. */
export default function RegionReport() {
  const queryFn = () => request<Report>('/region');
  const { data, error } = useQuery({ queryKey: ['region'], queryFn, refetchInterval: 5000, gcTime: 0 });
  if (error || !data?.cutOffSince || data.tenants.length === 0) return null;

  const until = new Date(data.credentialsExpire ?? 0).toLocaleString();
  return (
    <div style={{ padding: 24 }}>
      <Card
        title={`Region ${data.region} is ${cutOffSince(data.cutOffSince)}`}
        description={`These tenant clusters keep working with existing credentials until ${until}.`}
        flush
      >
        <DataTable
          bare
          label="Regional tenant clusters"
          urlPrefix="regional-"
          list={{ items: data.tenants }}
          columns={COLUMNS}
          rowKey={({ project, name }) => `${project}/${name}`}
          maxHeight={300}
          empty={null}
        />
      </Card>
    </div>
  );
}
