import { Unplug } from 'lucide-react';
import type { Tenant } from '@/api/resources';
import { cutOffSince } from '@/lib/format';
import { Age } from './Age';
import { Notice } from './states';

/** A notice for each region that is cut off, among those that reconcile these tenant clusters. */
export function CutOffNotice({ tenants }: { tenants: readonly Tenant[] }) {
  const regions = new Map<string | undefined, string>();
  for (const { status } of tenants) {
    if (status?.store?.cutOffSince) regions.set(status.store.region, status.store.cutOffSince);
  }
  return [...regions].map(([region, time]) => (
    <Notice key={region} tone="warning" icon={Unplug} title={`Region ${region} is ${cutOffSince(time)}`}>
      <span>
        Its regional tenant clusters and their nodes are shown as they were <Age time={time} relative />. They may still
        work through the gateway of that region. Changes take effect when it is back.
      </span>
    </Notice>
  ));
}
