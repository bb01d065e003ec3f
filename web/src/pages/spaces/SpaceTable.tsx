import { SquareDashed } from 'lucide-react';
import { useMemo } from 'react';
import { useList } from '@/api/live';
import { objectKey, SPACES, type Space } from '@/api/resources';
import { EmptyState } from '@/components/states';
import { DataTable } from '@/components/table/DataTable';
import { TenantMenuItems } from '../tenant/actions';
import { tenantPath } from '../tenant/tenant';
import { BREAKPOINTS, tenantColumns } from '../tenants/columns';
import { matchesFilter } from '../tenants/rows';

const COLUMNS = tenantColumns([], BREAKPOINTS.length).filter(({ id }) => !['runtime', 'kubernetes'].includes(id));

/** The live table of the spaces that the user can see, in all connected clusters or in one. */
export function SpaceTable({ cluster }: { cluster?: string }) {
  const list = useList(SPACES);
  const items = useMemo(() => list.items.filter((space) => matchesFilter(space, { cluster })), [list.items, cluster]);
  return (
    <DataTable<Space>
      label="Spaces"
      list={{ ...list, items }}
      columns={COLUMNS}
      defaultSort="name"
      rowKey={objectKey}
      rowLink={(space) => tenantPath(space)}
      rowMenu={(space) => <TenantMenuItems tenant={space} />}
      empty={
        <EmptyState icon={SquareDashed} title="No spaces yet">
          A space is a namespace of your own, for workloads that need no control plane. Create one with{' '}
          <code>hanse space create NAME</code>.
        </EmptyState>
      }
    />
  );
}
