import { Trash2 } from 'lucide-react';
import { remove } from '@/api/write';
import { confirm } from '@/components/ConfirmDialog';
import { notifySuccess } from '@/components/notify';
import { command } from '@/lib/format';
import { projectOf } from '@/lib/tenant';
import { NODE_CLAIMS, type NodeClaim } from './kinds';
import { releaseAction } from './model';

function consequence({ spec, status }: NodeClaim): string {
  const sentences = [
    spec?.vClusterRef && 'Its pods are evicted first. Those that remain are deleted, by default after ten minutes.',
    spec?.providerRef
      ? 'The provider then takes the machine back, and the data on it is lost.'
      : 'The machine then loses its access to the tenant cluster.',
    status?.pool && `The pool ${status.pool} claims another node if it needs one.`,
  ];
  return sentences.filter(Boolean).join(' ');
}

/** Returns the properties of a button or menu item that releases a claim. */
export function releaseControl(claim: NodeClaim) {
  const { name, deletionTimestamp } = claim.metadata;
  return {
    icon: Trash2,
    requires: releaseAction(claim),
    disabledReason: deletionTimestamp !== undefined && 'It is already being released.',
    onClick: () =>
      confirm({
        title: `Release ${name}?`,
        body: consequence(claim),
        action: 'Release node',
        danger: true,
        cli: command('hanse', 'node', 'delete', name, '--project', projectOf(claim)),
        run: async () => {
          await remove(NODE_CLAIMS, claim);
          notifySuccess(`Releasing ${name}.`);
        },
      }),
  };
}
