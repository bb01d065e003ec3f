import { useQuery } from '@tanstack/react-query';
import { useMemo } from 'react';
import { request } from '@/api/client';
import { useList } from '@/api/live';
import { apiPath, PROJECTS, TENANTS, type Tenant } from '@/api/resources';
import { useCan } from '@/api/session';
import { Age } from '@/components/Age';
import { TenantStatus } from '@/components/Badge';
import { Owner } from '@/components/Owner';
import { Card } from '@/components/Page';
import { DataTable, type Column } from '@/components/table/DataTable';
import { projectNamespace, projectOf, shownState } from '@/lib/tenant';
import { TenantTable } from '../tenants/TenantTable';

/** Interval at which the summaries are read again. They cannot be watched. */
const REFRESH_MS = 10_000;

const COLUMNS: Column<Tenant>[] = [
  { id: 'name', header: 'Name', value: ({ metadata }) => metadata.name },
  { id: 'status', header: 'Status', width: 160, value: shownState, cell: (tenant) => <TenantStatus tenant={tenant} /> },
  { id: 'owner', header: 'Owner', cell: ({ spec }) => <Owner owner={spec?.owner} /> },
  { id: 'template', header: 'Template', value: ({ spec }) => spec?.templateRef?.name },
  { id: 'region', header: 'Region', width: 100, value: ({ status }) => status?.placement?.region },
  { id: 'version', header: 'Kubernetes', width: 120, value: ({ status }) => status?.kubernetesVersion },
  { id: 'age', header: 'Age', width: 80, cell: ({ metadata }) => <Age time={metadata.creationTimestamp} /> },
];

/** The tenant clusters of a project. A viewer also gets a summary of those that are not shared with them. */
export function TenantsTab({ project }: { project: string }) {
  const filter = useMemo(() => ({ project }), [project]);
  const seesAll = useCan({ verb: 'list', resource: TENANTS, namespace: projectNamespace(project) });
  const target = { name: project, subresource: 'tenants' };
  const isViewer = useCan({ verb: 'get', resource: PROJECTS, ...target }).allowed;
  const { data, error } = useQuery({
    queryKey: ['project-tenants', project],
    queryFn: () => request<{ items: Tenant[] }>(apiPath(PROJECTS, target)),
    refetchInterval: REFRESH_MS,
    enabled: isViewer && !seesAll.allowed && !seesAll.loading,
  });

  const shared = useList(TENANTS).items.filter((tenant) => projectOf(tenant) === project);
  const names = new Set(shared.map(({ metadata }) => metadata.name));
  const others = data?.items.filter(({ metadata }) => !names.has(metadata.name)) ?? [];
  const hasOthers = others.length > 0 || Boolean(error);

  return (
    <>
      {(shared.length > 0 || !hasOthers) && <TenantTable filter={filter} />}
      {hasOthers && (
        <Card title="Not shared with you" description="To open or use one of these, ask its owner to share it." flush>
          <DataTable
            bare
            label="Tenant clusters that are not shared with you"
            urlPrefix="others-"
            list={{ items: others, error }}
            columns={COLUMNS}
            defaultSort="name"
            rowKey={({ metadata }) => metadata.name}
            maxHeight={480}
            empty={null}
          />
        </Card>
      )}
    </>
  );
}
