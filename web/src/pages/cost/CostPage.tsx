import { lazy } from 'react';
import { Page, PageTabs } from '@/components/Page';
import { ReportTab } from './ReportTab';

const PricesTab = lazy(async () => ({ default: (await import('./PricesTab')).PricesTab }));

export default function CostPage() {
  return (
    <Page
      title="Cost"
      description="What the tenant clusters of your projects have used, including deleted ones. Times are in UTC."
    >
      <PageTabs
        base="/cost"
        tabs={[
          { id: 'report', label: 'Report', content: <ReportTab /> },
          { id: 'prices', label: 'Prices', content: <PricesTab /> },
        ]}
      />
    </Page>
  );
}
