import { Loading } from '@/components/states';

/** The latest changes that people made. Put it in a `Card` with `flush`. */
export function RecentActivity(_: { limit: number }) {
  return <Loading />;
}
