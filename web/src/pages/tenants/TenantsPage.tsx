import { Button } from '@mantine/core';
import { History } from 'lucide-react';
import { lazy, Suspense } from 'react';
import { useList } from '@/api/live';
import { TENANTS } from '@/api/resources';
import { CutOffNotice } from '@/components/CutOffNotice';
import { Page } from '@/components/Page';
import { RestoreNotice } from '@/components/RestoreNotice';
import { decodeFilter } from '@/components/table/model';
import { useSearchParams } from '@/lib/navigation';
import { CreateTenantButton } from './CreateTenantButton';
import { StateSummary } from './StateSummary';
import { TenantTable } from './TenantTable';

const DeletedTenants = lazy(async () => ({ default: (await import('./DeletedTenants')).DeletedTenants }));

export default function TenantsPage() {
  const { items, loading } = useList(TENANTS);
  const [params, update] = useSearchParams();

  const projects = decodeFilter(params.project);
  const actions = (
    <>
      <Button
        variant="default"
        leftSection={<History size={14} />}
        onClick={() => update({ deleted: 'true' }, { push: true })}
      >
        Recently deleted
      </Button>
      <CreateTenantButton project={projects.length === 1 ? projects[0] : undefined} />
    </>
  );

  return (
    <Page title="Tenant clusters" actions={actions}>
      <CutOffNotice tenants={items} />
      <RestoreNotice tenants={items} />
      {(loading || items.length > 0) && <StateSummary tenants={items} loading={loading} />}
      <TenantTable />
      <Suspense>{params.deleted && <DeletedTenants onClose={() => update({ deleted: undefined })} />}</Suspense>
    </Page>
  );
}
