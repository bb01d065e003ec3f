import type { Tenant } from '@/api/resources';
import { Notice } from './states';

const WARNINGS: Partial<Record<string, string>> = {
  Simulated: 'The nodes of this tenant cluster are simulated. Its pods have a status, but run no containers.',
  PartlySimulated: 'Some nodes of this tenant cluster are simulated. The pods on them run no containers.',
  None: 'Pods cannot start in this tenant cluster. Set privateNodes.enabled in its vcluster.yaml, and add a machine.',
};

/** Warns if the pods of a tenant cluster may run no containers. */
export function NodesNotice({ tenant }: { tenant: Tenant }) {
  const warning = WARNINGS[tenant.status?.nodes ?? ''];
  return warning ? <Notice tone="warning">{warning}</Notice> : null;
}
