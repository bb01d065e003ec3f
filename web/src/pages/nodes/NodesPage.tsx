import { Cpu } from 'lucide-react';
import { useList } from '@/api/live';
import { objectKey, TENANTS } from '@/api/resources';
import { useCan } from '@/api/session';
import { CutOffNotice } from '@/components/CutOffNotice';
import { Page, PageTabs, type Tab } from '@/components/Page';
import { EmptyState, Loading } from '@/components/states';
import { DataTable } from '@/components/table/DataTable';
import { ClaimTable } from './ClaimTable';
import { LIVE_TYPE_COLUMNS } from './columns';
import { NODE_CLAIMS, NODE_PROVIDERS, NODE_TYPES } from './kinds';
import { ProfilesTab } from './ProfilesTab';
import { ProvidersTab } from './providers/ProvidersTab';
import { useCatalog } from './useCatalog';

export default function NodesPage() {
  const providers = useCan({ verb: 'list', resource: NODE_PROVIDERS });
  const tabs: Tab[] = [
    { id: 'claims', label: 'Claims', content: <Claims /> },
    { id: 'types', label: 'Node types', content: <Types /> },
    { id: 'profiles', label: 'Profiles', content: <ProfilesTab /> },
  ];
  if (providers.allowed) tabs.push({ id: 'providers', label: 'Providers', content: <ProvidersTab /> });
  return (
    <Page title="Nodes" description="The machines that tenant clusters have claimed, and those that they can claim.">
      {providers.loading ? <Loading /> : <PageTabs base="/nodes" tabs={tabs} />}
    </Page>
  );
}

function Claims() {
  return (
    <>
      <CutOffNotice tenants={useList(TENANTS).items} />
      <ClaimTable list={useList(NODE_CLAIMS)} />
    </>
  );
}

function Types() {
  const { list, projectSelect } = useCatalog(NODE_TYPES, ({ nodeTypes }) => nodeTypes);
  return (
    <DataTable
      label="Node types"
      list={list}
      columns={LIVE_TYPE_COLUMNS}
      defaultSort="name"
      rowKey={objectKey}
      toolbar={projectSelect}
      empty={
        <EmptyState icon={Cpu} title="No node types">
          An administrator can add a provider, or allow its types in a project.
        </EmptyState>
      }
    />
  );
}
