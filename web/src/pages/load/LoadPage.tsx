import { Page } from '@/components/Page';
import { LoadTab } from './LoadTab';

export default function LoadPage() {
  return (
    <Page title="Load" description="Requests to the tenant clusters that you may see, summed over all gateways.">
      <LoadTab />
    </Page>
  );
}
