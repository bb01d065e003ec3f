import { Page } from '@/components/Page';

export default function TemplatesPage() {
  return <Page title="TemplatesPage">PLACEHOLDER</Page>;
}
