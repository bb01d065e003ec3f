import { Stack, Text } from '@mantine/core';
import { Moon, Sun, Trash2, type LucideIcon } from 'lucide-react';
import type { Tenant } from '@/api/resources';
import { useDenialOfAll } from '@/api/session';
import { ActionButton } from '@/components/actions';
import { confirm } from '@/components/ConfirmDialog';
import { notifySuccess } from '@/components/notify';
import { plural } from '@/lib/format';
import { isExternal, projectOf, tenantState } from '@/lib/tenant';
import { deleteTenant, DeletionLosses, sleepTenant, wakeTenant } from '../tenant/actions';
import { deleteBlocker, tenantAction, tenantCommand } from '../tenant/tenant';
import { bulkRun } from './bulk';

/** Most tenant clusters that a confirmation names. */
const MAX_NAMED = 8;

interface BulkAction {
  label: string;
  icon: LucideIcon;
  /** Subcommand of the CLI. */
  cli: string;
  verb: 'patch' | 'delete';
  appliesTo: (tenant: Tenant) => boolean;
  /** Why a tenant cluster is left out, to follow "is" or "are". */
  skipped: string;
  effect: string;
  /** Start of the notification. */
  started: string;
  run: (tenant: Tenant) => Promise<unknown>;
}

const ACTIONS: BulkAction[] = [
  {
    label: 'Sleep',
    icon: Moon,
    cli: 'sleep',
    verb: 'patch',
    appliesTo: (tenant) => !isExternal(tenant) && !['Sleeping', 'Terminating'].includes(tenantState(tenant)),
    skipped: 'external, already asleep or being deleted',
    effect:
      'The control planes stop and keep their objects. You are asked again about each that would lose machines or work.',
    started: 'Stopping',
    run: (tenant) => sleepTenant(tenant),
  },
  {
    label: 'Wake up',
    icon: Sun,
    cli: 'wake',
    verb: 'patch',
    appliesTo: (tenant) => tenantState(tenant) === 'Sleeping',
    skipped: 'not asleep',
    effect: 'The control planes start, and count against the quotas of their projects again.',
    started: 'Waking',
    run: wakeTenant,
  },
  {
    label: 'Delete',
    icon: Trash2,
    cli: 'delete',
    verb: 'delete',
    appliesTo: (tenant) => !deleteBlocker(tenant),
    skipped: 'protected or already being deleted',
    effect:
      'The control planes stop, their machines are released, everything in them is deleted, and their kubeconfigs stop working.',
    started: 'Deleting',
    run: deleteTenant,
  },
];

interface Props {
  tenants: Tenant[];
  onDone: () => void;
}

/** The buttons for the selected rows. */
export function BulkActions(props: Props) {
  return ACTIONS.map((action) => <BulkButton key={action.label} action={action} {...props} />);
}

function BulkButton({ action, tenants, onDone }: Props & { action: BulkAction }) {
  const targets = tenants.filter(action.appliesTo);
  const denial = useDenialOfAll(targets.map((tenant) => tenantAction(action.verb, tenant)));

  const ask = () => {
    const count = plural(targets.length, 'tenant cluster');
    const named = targets.slice(0, MAX_NAMED);
    const skipped = tenants.length - targets.length;
    const danger = action.verb === 'delete';
    const run = bulkRun(targets, action.run);

    confirm({
      title: action.cli === 'sleep' ? `Put ${count} to sleep?` : `${action.label} ${count}?`,
      body: (
        <Stack gap="xs">
          <Text fw={500}>
            {named.map((tenant) => `${projectOf(tenant)}/${tenant.metadata.name}`).join(', ')}
            {targets.length > MAX_NAMED && `, and ${targets.length - MAX_NAMED} more`}
          </Text>
          <Text>{action.effect}</Text>
          {danger && named.map((tenant) => <DeletionLosses key={tenant.metadata.uid} tenant={tenant} />)}
          {danger && targets.length > MAX_NAMED && (
            <Text>Only the first {MAX_NAMED} are checked for machines and running work.</Text>
          )}
          {targets.some(isExternal) && <Text>External ones are only unregistered, and keep running.</Text>}
          {skipped > 0 && (
            <Text c="dimmed">
              Left out: {skipped} that {skipped === 1 ? 'is' : 'are'} {action.skipped}.
            </Text>
          )}
        </Stack>
      ),
      action: action.label,
      danger,
      typeToConfirm: danger ? `delete ${targets.length}` : undefined,
      cli: targets.length > MAX_NAMED ? undefined : named.map((tenant) => tenantCommand(action.cli, tenant)).join('\n'),
      run: async () => {
        await run();
        notifySuccess(`${action.started} ${count}.`);
        onDone();
      },
    });
  };

  return (
    <ActionButton
      variant="default"
      icon={action.icon}
      disabledReason={targets.length === 0 ? `Everything that is selected is ${action.skipped}.` : denial}
      onClick={ask}
    >
      {action.label}
    </ActionButton>
  );
}
