import { Page } from '@/components/Page';

export default function TeamsPage() {
  return <Page title="TeamsPage">PLACEHOLDER</Page>;
}
