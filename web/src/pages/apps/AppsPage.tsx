import { Page, PageTabs, type Tab } from '@/components/Page';
import { CatalogTab } from './CatalogTab';
import { InstalledApps } from './InstalledApps';

const TABS: Tab[] = [
  { id: 'installed', label: 'Installed', content: <InstalledApps /> },
  { id: 'catalog', label: 'Catalog', content: <CatalogTab /> },
];

export default function AppsPage() {
  return (
    <Page title="Apps" description="Helm charts and manifests for tenant clusters, spaces and connected clusters.">
      <PageTabs base="/apps" tabs={TABS} />
    </Page>
  );
}
