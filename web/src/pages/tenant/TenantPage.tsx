import { Page } from '@/components/Page';

export default function TenantPage() {
  return <Page title="TenantPage">PLACEHOLDER</Page>;
}
