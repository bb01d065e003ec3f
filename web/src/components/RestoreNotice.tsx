import type { Tenant } from '@/api/resources';
import { plural } from '@/lib/format';
import { Notice } from './states';

/** A notice if any of these tenant clusters has no data until it is restored, with the command for the first one. */
export function RestoreNotice({ tenants }: { tenants: readonly Tenant[] }) {
  const waiting = tenants.filter(({ status }) => status?.store?.restoreCommand);
  const [first] = waiting;
  if (!first) return null;

  const subject =
    waiting.length > 1 ? `${plural(waiting.length, 'tenant cluster')} wait` : `${first.metadata.name} waits`;
  return (
    <Notice tone="danger" title={`${subject} for a restore`}>
      {`The data is missing from the store. An administrator must run \`${first.status?.store?.restoreCommand}\`.`}
    </Notice>
  );
}
