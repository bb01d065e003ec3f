import { Page } from '@/components/Page';

export default function UsersPage() {
  return <Page title="UsersPage">PLACEHOLDER</Page>;
}
