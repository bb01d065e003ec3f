import { Page } from '@/components/Page';

export default function RolePage() {
  return <Page title="RolePage">PLACEHOLDER</Page>;
}
