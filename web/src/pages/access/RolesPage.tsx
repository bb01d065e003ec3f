import { Page } from '@/components/Page';

export default function RolesPage() {
  return <Page title="RolesPage">PLACEHOLDER</Page>;
}
