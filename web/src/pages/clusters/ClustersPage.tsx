import { Page } from '@/components/Page';

export default function ClustersPage() {
  return <Page title="ClustersPage">PLACEHOLDER</Page>;
}
