import { Trash2 } from 'lucide-react';
import { apiGroup, type KubeObject, type Resource } from '@/api/resources';
import { remove } from '@/api/write';
import { ActionMenuItem } from '@/components/actions';
import { confirm } from '@/components/ConfirmDialog';
import { notifySuccess } from '@/components/notify';
import { command } from '@/lib/format';

interface DeleteItemProps {
  resource: Resource;
  object: KubeObject;
  /** What the object is, such as `provider`. */
  noun: string;
  consequence: string;
  onDeleted?: () => void;
}

/** A menu item that deletes an object after a confirmation. */
export function DeleteItem({ resource, object, noun, consequence, onDeleted }: DeleteItemProps) {
  const { namespace, name } = object.metadata;
  const ask = () =>
    confirm({
      title: `Delete ${name}?`,
      body: consequence,
      action: `Delete ${noun}`,
      danger: true,
      typeToConfirm: name,
      cli: command(
        'kubectl',
        '--context',
        'hanse_management',
        ...(namespace ? ['-n', namespace] : []),
        'delete',
        `${resource.plural}.${apiGroup(resource)}`,
        name,
      ),
      run: async () => {
        await remove(resource, object);
        notifySuccess(`Deleted ${name}.`);
        onDeleted?.();
      },
    });

  return (
    <ActionMenuItem danger icon={Trash2} requires={{ verb: 'delete', resource, namespace, name }} onClick={ask}>
      Delete
    </ActionMenuItem>
  );
}
