import { Page } from '@/components/Page';

export default function RegionsPage() {
  return <Page title="RegionsPage">PLACEHOLDER</Page>;
}
