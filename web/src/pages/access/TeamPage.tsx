import { Page } from '@/components/Page';

export default function TeamPage() {
  return <Page title="TeamPage">PLACEHOLDER</Page>;
}
