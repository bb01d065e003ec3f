import { Page } from '@/components/Page';

export default function ProvidersPage() {
  return <Page title="ProvidersPage">PLACEHOLDER</Page>;
}
