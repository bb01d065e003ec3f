import { Menu } from '@mantine/core';
import { Ban, CircleCheck, Link, LogOut, RectangleEllipsis, Trash2 } from 'lucide-react';
import { apiPath, USERS, type User } from '@/api/resources';
import { useSelf } from '@/api/session';
import { patch, remove, write } from '@/api/write';
import { ActionMenuItem } from '@/components/actions';
import { Badge } from '@/components/Badge';
import { confirm } from '@/components/ConfirmDialog';
import { openDialog } from '@/components/dialogHost';
import { notifySuccess } from '@/components/notify';
import { command } from '@/lib/format';
import { PasswordDialog, PasswordLinkDialog, RESET_CODES } from './password';

export function userState({ spec }: User): 'Active' | 'Disabled' | 'Suspended' {
  if (spec?.disabled) return 'Disabled';
  return spec?.suspendedBy ? 'Suspended' : 'Active';
}

export function UserStatus({ user }: { user: User }) {
  const state = userState(user);
  return state === 'Active' ? (
    <Badge tone="success">Active</Badge>
  ) : (
    <Badge tone="warning" icon={Ban}>
      {state}
    </Badge>
  );
}

/** Ends the sessions of a user. The signed-in user keeps the current one. */
export function endSessions(name: string, isSelf: boolean): void {
  confirm({
    title: isSelf ? 'Sign out everywhere else?' : `Sign ${name} out everywhere?`,
    body: `This ends ${isSelf ? 'your other' : 'all'} logins, their kubeconfigs and the keys that depend on them. Other access keys keep working.`,
    action: 'Sign out',
    danger: true,
    cli: command('hanse', 'user', 'sign-out', !isSelf && name),
    run: async () => {
      await write(apiPath(USERS, { name, subresource: 'signout' }), { body: { spec: { keepCurrentSession: isSelf } } });
      notifySuccess(isSelf ? 'Ended your other sessions.' : `Ended the sessions of ${name}.`);
    },
  });
}

async function setDisabled(user: User, disabled: boolean): Promise<void> {
  await patch(USERS, user, { spec: { disabled } });
  notifySuccess(`${disabled ? 'Disabled' : 'Enabled'} ${user.metadata.name}.`);
}

function disableUser(user: User): void {
  confirm({
    title: `Disable ${user.metadata.name}?`,
    body: 'The user and all their keys are rejected until you enable the user again. So are the keys that the user created for teams.',
    action: 'Disable',
    danger: true,
    cli: command('hanse', 'user', 'lock', user.metadata.name),
    run: () => setDisabled(user, true),
  });
}

function liftSuspension(user: User): void {
  const { name } = user.metadata;
  confirm({
    title: `Lift the suspension of ${name}?`,
    body: 'The keys of the user work again, although the identity provider has refused the account. The provider is not asked again until the user signs in through it.',
    action: 'Lift suspension',
    danger: true,
    cli: command('hanse', 'user', 'unlock', name, '--lift-suspension'),
    run: async () => {
      await patch(USERS, user, { spec: { suspendedBy: '' } });
      notifySuccess(`Lifted the suspension of ${name}.`);
    },
  });
}

function deleteUser(user: User, onDeleted?: () => void): void {
  const { name } = user.metadata;
  confirm({
    title: `Delete user ${name}?`,
    body: 'This deletes their credentials and memberships. What they owned remains, without an owner. This cannot be undone.',
    action: 'Delete user',
    danger: true,
    typeToConfirm: name,
    cli: command('hanse', 'user', 'delete', name),
    run: async () => {
      await remove(USERS, user);
      notifySuccess(`Deleted ${name}.`);
      onDeleted?.();
    },
  });
}

export function UserMenuItems({ user, onDeleted }: { user: User; onDeleted?: () => void }) {
  const { name } = user.metadata;
  const isSelf = useSelf().user?.name === name;
  const disabled = user.spec?.disabled;
  const noPassword = disabled ? 'Enable the user first.' : !!user.spec?.suspendedBy && 'The user is suspended.';
  const on = (verb: string, subresource?: string) => ({ verb, resource: USERS, name, subresource });

  return (
    <>
      <ActionMenuItem
        icon={Link}
        requires={{ verb: 'create', resource: RESET_CODES }}
        disabledReason={noPassword}
        onClick={() => openDialog((close) => <PasswordLinkDialog user={name} close={close} />)}
      >
        Create password link
      </ActionMenuItem>
      <ActionMenuItem
        icon={RectangleEllipsis}
        requires={isSelf ? on('create', 'profile') : on('impersonate')}
        disabledReason={noPassword}
        onClick={() => openDialog((close) => <PasswordDialog user={name} close={close} />)}
      >
        Set password
      </ActionMenuItem>
      <ActionMenuItem icon={LogOut} requires={on('create', 'signout')} onClick={() => endSessions(name, isSelf)}>
        Sign out everywhere
      </ActionMenuItem>
      <Menu.Divider />
      {userState(user) === 'Suspended' && (
        <ActionMenuItem icon={CircleCheck} requires={on('patch')} onClick={() => liftSuspension(user)}>
          Lift suspension
        </ActionMenuItem>
      )}
      <ActionMenuItem
        icon={disabled ? CircleCheck : Ban}
        requires={on('patch')}
        disabledReason={isSelf && 'You cannot disable yourself.'}
        onClick={() => (disabled ? setDisabled(user, false) : disableUser(user))}
      >
        {disabled ? 'Enable' : 'Disable'}
      </ActionMenuItem>
      <ActionMenuItem
        icon={Trash2}
        danger
        requires={on('delete')}
        disabledReason={isSelf && 'You cannot delete yourself.'}
        onClick={() => deleteUser(user, onDeleted)}
      >
        Delete
      </ActionMenuItem>
    </>
  );
}
