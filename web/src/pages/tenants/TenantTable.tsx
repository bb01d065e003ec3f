import { useMediaQuery } from '@mantine/hooks';
import { Boxes } from 'lucide-react';
import { lazy, Suspense, useMemo } from 'react';
import { useList } from '@/api/live';
import { CLUSTERS, objectKey, TENANTS } from '@/api/resources';
import { useCan } from '@/api/session';
import { EmptyState } from '@/components/states';
import { DataTable } from '@/components/table/DataTable';
import { command } from '@/lib/format';
import { tenantPath } from '../tenant/tenant';
import { BREAKPOINTS, tenantColumns } from './columns';
import { CreateTenantButton } from './CreateTenantButton';
import { matchesFilter, type TenantFilter } from './rows';

export type { TenantFilter } from './rows';

// The list is painted without the dialogs of its actions.
const TenantMenuItems = lazy(async () => ({ default: (await import('../tenant/actions')).TenantMenuItems }));
const BulkActions = lazy(async () => ({ default: (await import('./BulkActions')).BulkActions }));

/** Returns 1 if the window has at least this width, and otherwise 0. */
function useReaches(pixels: number): number {
  return Number(useMediaQuery(`(min-width: ${pixels}px)`, true, { getInitialValueInEffect: false }));
}

/** The live table of the tenant clusters that the user can see. A column that `filter` fixes is left out. */
export function TenantTable({ filter }: { filter?: TenantFilter }) {
  const { project, template, cluster } = filter ?? {};
  const list = useList(TENANTS);
  const mayListClusters = useCan({ verb: 'list', resource: CLUSTERS }).allowed;
  const clusters = useList(CLUSTERS, { enabled: mayListClusters }).items;
  const reached = useReaches(BREAKPOINTS[0]) + useReaches(BREAKPOINTS[1]) + useReaches(BREAKPOINTS[2]);

  const items = useMemo(
    () => list.items.filter((tenant) => matchesFilter(tenant, { project, template, cluster })),
    [list.items, project, template, cluster],
  );
  const columns = useMemo(() => {
    const fixed = [project && 'project', cluster && 'cluster'];
    const all = tenantColumns(clusters, reached).filter(({ id }) => !fixed.includes(id));
    // The template's column stays, because it shows the version.
    return all.map((column) => (template && column.id === 'template' ? { ...column, facet: false } : column));
  }, [clusters, reached, project, template, cluster]);

  const flags: string[] = [];
  if (project) flags.push('--project', project);
  if (template) flags.push('--template', template);
  if (cluster) flags.push('--cluster', cluster);
  const cli = command('hanse', 'create', 'NAME', ...flags);
  const create = <CreateTenantButton variant="default" project={project} template={template} />;

  return (
    <DataTable
      label="Tenant clusters"
      list={{ ...list, items }}
      columns={columns}
      defaultSort="name"
      rowKey={objectKey}
      rowLink={(tenant) => tenantPath(tenant)}
      rowMenu={(tenant) => (
        <Suspense>
          <TenantMenuItems tenant={tenant} />
        </Suspense>
      )}
      bulkActions={(tenants, clear) => (
        <Suspense>
          <BulkActions tenants={tenants} onDone={clear} />
        </Suspense>
      )}
      empty={
        <EmptyState
          icon={Boxes}
          title={filter ? 'No tenant clusters here yet' : 'No tenant clusters yet'}
          action={create}
        >
          A tenant cluster is a Kubernetes control plane of your own that starts in seconds. Create one here, or run{' '}
          <code>{cli}</code>.
        </EmptyState>
      }
    />
  );
}
