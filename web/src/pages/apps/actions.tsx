import { Menu } from '@mantine/core';
import { CircleArrowUp, RotateCw, Trash2 } from 'lucide-react';
import { remove, runCommand } from '@/api/write';
import { ActionMenuItem } from '@/components/actions';
import { confirm } from '@/components/ConfirmDialog';
import { notifySuccess } from '@/components/notify';
import { command } from '@/lib/format';
import { useGo } from '@/lib/navigation';
import { projectOf } from '@/lib/tenant';
import { APP_INSTANCES, changeBlocker, instanceAction, instancePath, type AppInstance } from './model';

/** Deploys an installed app again with the same inputs. */
export async function redeploy(instance: AppInstance): Promise<void> {
  await runCommand(APP_INSTANCES, instance, 'redeploy');
  notifySuccess(`Deploying ${instance.metadata.name} again.`);
}

function confirmUninstall(instance: AppInstance, onDeleted?: () => void): void {
  const { name } = instance.metadata;
  confirm({
    title: `Uninstall ${name}?`,
    body: 'The objects of its Helm release are deleted, which can include volume claims. This cannot be undone.',
    action: 'Uninstall',
    danger: true,
    typeToConfirm: name,
    cli: command('hanse', 'app', 'delete', name, '--project', projectOf(instance)),
    run: async () => {
      await remove(APP_INSTANCES, instance);
      notifySuccess(`Uninstalling ${name}.`);
      onDeleted?.();
    },
  });
}

/** The actions on an installed app, for a `MoreMenu`. */
export function InstanceMenuItems({ instance, onDeleted }: { instance: AppInstance; onDeleted?: () => void }) {
  const go = useGo();

  const requires = instanceAction('patch', instance);
  const blocker = changeBlocker(instance);
  const isRetained = instance.status?.conditions?.some(({ type }) => type === 'Retained');

  return (
    <>
      <ActionMenuItem
        icon={CircleArrowUp}
        requires={requires}
        disabledReason={blocker}
        onClick={() => go(instancePath(instance, 'upgrade'))}
      >
        Upgrade
      </ActionMenuItem>
      <ActionMenuItem
        icon={RotateCw}
        requires={requires}
        disabledReason={instance.metadata.deletionTimestamp && blocker}
        onClick={() => redeploy(instance)}
      >
        Deploy again
      </ActionMenuItem>
      <Menu.Divider />
      <ActionMenuItem
        danger
        icon={Trash2}
        requires={instanceAction('delete', instance)}
        disabledReason={(instance.metadata.deletionTimestamp || !isRetained) && blocker}
        onClick={() => confirmUninstall(instance, onDeleted)}
      >
        Uninstall
      </ActionMenuItem>
    </>
  );
}
