import { Menu, Stack, Text } from '@mantine/core';
import { useQuery } from '@tanstack/react-query';
import { CircleArrowUp, Moon, Plug, Settings2, Sun, Trash2, UserPlus } from 'lucide-react';
import { lazy } from 'react';
import { send } from '@/api/client';
import { objectPath, TENANTS, type Tenant } from '@/api/resources';
import { patch, remove, type WriteOptions } from '@/api/write';
import { ActionMenuItem } from '@/components/actions';
import { Age } from '@/components/Age';
import { confirm } from '@/components/ConfirmDialog';
import { notifySuccess } from '@/components/notify';
import { ErrorNotice } from '@/components/states';
import { useGo } from '@/lib/navigation';
import { isExternal, isReleasedByDeletion, tenantState } from '@/lib/tenant';
import { sleepAnnotations, SPACE_SLEEP_EFFECT, wakeAnnotations } from './sleep';
import { deleteBlocker, isSpace, kindOf, tenantAction, tenantCommand, tenantPath, terminatingReason } from './tenant';

export const DeletionLosses = lazy(() => import('./DeletionLosses'));

/** Puts a tenant cluster to sleep. With `seconds`, requests cannot wake it for that long, or at all if it is 0. */
export function sleepTenant(tenant: Tenant, seconds?: number, options?: WriteOptions): Promise<Tenant> {
  return patch(kindOf(tenant), tenant, { metadata: { annotations: sleepAnnotations(tenant, seconds) } }, options);
}

function confirmSleepSpace(space: Tenant): void {
  confirm({
    title: `Put ${space.metadata.name} to sleep?`,
    body: SPACE_SLEEP_EFFECT,
    action: 'Sleep',
    cli: tenantCommand('sleep', space),
    run: () => sleepTenant(space),
  });
}

/** Ends any sleep of a tenant cluster. */
export function wakeTenant(tenant: Tenant): Promise<Tenant> {
  return patch(kindOf(tenant), tenant, { metadata: { annotations: wakeAnnotations(tenant, Date.now()) } });
}

/** Deletes a tenant cluster without asking. */
export function deleteTenant(tenant: Tenant): Promise<void> {
  return remove(kindOf(tenant), tenant);
}

/** Asks the user to type the tenant cluster's name, and then deletes it. */
export function confirmDeleteTenant(tenant: Tenant, onDeleted?: () => void): void {
  const { name } = tenant.metadata;
  confirm({
    title: `Delete ${name}?`,
    body: deletionEffect(tenant),
    action: 'Delete',
    danger: true,
    typeToConfirm: name,
    cli: tenantCommand('delete', tenant),
    run: async () => {
      await deleteTenant(tenant);
      notifySuccess(`Deleting ${name}.`);
      onDeleted?.();
    },
  });
}

function deletionEffect(tenant: Tenant) {
  if (isReleasedByDeletion(tenant)) {
    return (
      'Its namespace was adopted, so it is released. Everything in it keeps running, without the limits of Hanse. ' +
      'Pod Security is lifted too, so workloads that members have stored can then start, including privileged ones. ' +
      'Review them first.'
    );
  }
  if (isSpace(tenant)) return 'Its namespace is deleted with everything in it. This cannot be undone.';
  if (isExternal(tenant)) return 'Access through Hanse ends. The vCluster keeps running, with all of its data.';
  return <DeletionEffect tenant={tenant} />;
}

/** Returns the time until which a deletion could be undone. A dry run reports it in a warning. */
async function restoreDeadline(tenant: Tenant): Promise<string | null> {
  const response = await send(objectPath(TENANTS, tenant), { method: 'DELETE', query: { dryRun: 'All' } });
  return /\d{4}-\d\d-\d\dT[\d:.]+Z/.exec(response.headers.get('Warning') ?? '')?.[0] ?? null;
}

function DeletionEffect({ tenant }: { tenant: Tenant }) {
  const queryKey = ['restore-deadline', tenant.metadata.uid];
  const { data: deadline, error } = useQuery({ queryKey, queryFn: () => restoreDeadline(tenant), gcTime: 0 });
  return (
    <Stack gap="xs">
      <Text>
        The control plane stops, its machines are released, everything in it is deleted, and its kubeconfigs stop
        working.
      </Text>
      <DeletionLosses tenant={tenant} />
      <Text mih="1lh" fw={deadline ? undefined : 600}>
        {deadline && (
          <>
            It can be restored until its data is purged <Age time={deadline} relative />.
          </>
        )}
        {deadline === null && 'This cannot be undone.'}
      </Text>
      <ErrorNotice error={error} />
    </Stack>
  );
}

/** The menu item that deletes a tenant cluster after confirmation. */
export function DeleteMenuItem({ tenant, onDeleted }: { tenant: Tenant; onDeleted?: () => void }) {
  return (
    <ActionMenuItem
      icon={Trash2}
      danger
      requires={tenantAction('delete', tenant)}
      disabledReason={deleteBlocker(tenant)}
      onClick={() => confirmDeleteTenant(tenant, onDeleted)}
    >
      Delete
    </ActionMenuItem>
  );
}

/** The actions on a tenant cluster or a space, for a `MoreMenu`. */
export function TenantMenuItems({ tenant }: { tenant: Tenant }) {
  const go = useGo();
  const change = { requires: tenantAction('patch', tenant), disabledReason: terminatingReason(tenant) };

  return (
    <>
      <ActionMenuItem
        icon={Plug}
        {...change}
        requires={tenantAction('use', tenant)}
        onClick={() => go(`${tenantPath(tenant)}?dialog=connect`)}
      >
        Connect
      </ActionMenuItem>
      {tenantState(tenant) === 'Sleeping' ? (
        <ActionMenuItem icon={Sun} {...change} onClick={() => wakeTenant(tenant)}>
          Wake up
        </ActionMenuItem>
      ) : (
        !isExternal(tenant) && (
          <ActionMenuItem
            icon={Moon}
            {...change}
            onClick={() => (isSpace(tenant) ? confirmSleepSpace(tenant) : sleepTenant(tenant))}
          >
            Sleep
          </ActionMenuItem>
        )
      )}
      {!isExternal(tenant) && !isSpace(tenant) && (
        <ActionMenuItem icon={CircleArrowUp} {...change} onClick={() => go(tenantPath(tenant, 'upgrade'))}>
          Upgrade
        </ActionMenuItem>
      )}
      <ActionMenuItem icon={Settings2} {...change} onClick={() => go(tenantPath(tenant, 'configuration'))}>
        Configure
      </ActionMenuItem>
      <ActionMenuItem
        icon={UserPlus}
        {...change}
        requires={tenantAction('update', tenant, 'access')}
        onClick={() => go(tenantPath(tenant, 'sharing'))}
      >
        Share
      </ActionMenuItem>
      <Menu.Divider />
      <DeleteMenuItem tenant={tenant} />
    </>
  );
}
