import { Page } from '@/components/Page';

export default function TenantsPage() {
  return <Page title="TenantsPage">PLACEHOLDER</Page>;
}
