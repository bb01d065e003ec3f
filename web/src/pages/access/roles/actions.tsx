import { Trash2 } from 'lucide-react';
import { ROLES, type Role } from '@/api/resources';
import { remove } from '@/api/write';
import { ActionMenuItem } from '@/components/actions';
import { confirm } from '@/components/ConfirmDialog';
import { notifySuccess } from '@/components/notify';
import { command } from '@/lib/format';

export function RoleMenuItems({ role, onDeleted }: { role: Role; onDeleted?: () => void }) {
  const { name, uid } = role.metadata;
  const onClick = () =>
    confirm({
      title: `Delete role ${name}?`,
      body: 'Users, teams and project members lose the permissions that it grants. This cannot be undone.',
      action: 'Delete role',
      danger: true,
      typeToConfirm: name,
      cli: command('kubectl', '--context', 'hanse_management', 'delete', 'clusterroletemplate', name),
      run: async () => {
        await remove(ROLES, role);
        notifySuccess(`Deleted ${name}.`);
        onDeleted?.();
      },
    });

  return (
    <ActionMenuItem
      icon={Trash2}
      danger
      requires={{ verb: 'delete', resource: ROLES, name }}
      disabledReason={!uid && 'A built-in role cannot be deleted.'}
      onClick={onClick}
    >
      Delete
    </ActionMenuItem>
  );
}
