import { useMemo } from 'react';
import { useList } from '@/api/live';
import { objectKey, TENANTS, type Tenant } from '@/api/resources';
import { EmptyState } from '@/components/states';
import { DataTable } from '@/components/table/DataTable';
import { paths } from '@/lib/paths';
import { projectOf } from '@/lib/tenant';

/** Selects the tenant clusters of one project, template or connected cluster. */
export interface TenantFilter {
  project?: string;
  template?: string;
  cluster?: string;
}

const COLUMNS = [{ id: 'name', header: 'Name', value: (tenant: Tenant) => tenant.metadata.name }];

/** The live table of the tenant clusters that the user can see. */
export function TenantTable({ filter }: { filter?: TenantFilter | ((tenant: Tenant) => boolean) }) {
  const list = useList(TENANTS);
  const items = useMemo(() => (typeof filter === 'function' ? list.items.filter(filter) : list.items), [list, filter]);
  return (
    <DataTable
      label="Tenant clusters"
      list={{ ...list, items }}
      columns={COLUMNS}
      rowKey={objectKey}
      rowLink={(tenant) => paths.tenant(projectOf(tenant), tenant.metadata.name)}
      empty={<EmptyState title="No tenant clusters yet" />}
    />
  );
}
