import { Page } from '@/components/Page';

export default function CreateTenantPage() {
  return <Page title="CreateTenantPage">PLACEHOLDER</Page>;
}
