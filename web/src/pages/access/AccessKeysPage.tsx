import { Page } from '@/components/Page';

export default function AccessKeysPage() {
  return <Page title="AccessKeysPage">PLACEHOLDER</Page>;
}
