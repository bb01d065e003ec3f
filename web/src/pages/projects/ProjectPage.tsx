import { Page } from '@/components/Page';

export default function ProjectPage() {
  return <Page title="ProjectPage">PLACEHOLDER</Page>;
}
