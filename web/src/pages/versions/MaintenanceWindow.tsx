import { Group, Text, TextInput } from '@mantine/core';
import { Pencil } from 'lucide-react';
import type { Project, Resource, Tenant } from '@/api/resources';
import { ActionButton } from '@/components/actions';
import { FormDrawer } from '@/components/editor/ObjectForm';
import { useEditor } from '@/components/editor/useEditor';
import { Card } from '@/components/Page';
import { useSearchParams } from '@/lib/navigation';

const FIELD = 'spec.maintenanceWindow';

interface Props<T extends Tenant | Project> {
  resource: Resource<T>;
  object: T;
}

/** Describes the maintenance window of a tenant cluster or a project, if it has one. */
export function describeWindow(object: Tenant | Project | undefined): string | undefined {
  const { schedule, duration, timeZone } = object?.spec?.maintenanceWindow ?? {};
  if (!schedule) return undefined;
  return `Patch releases may be installed for ${duration} from "${schedule}" in ${timeZone || 'UTC'}.`;
}

/** The maintenance window of a tenant cluster or a project. `without` says what applies if it has none. */
export function MaintenanceWindow<T extends Tenant | Project>({ without, ...props }: Props<T> & { without: string }) {
  const [params, update] = useSearchParams();
  const { name, namespace } = props.object.metadata;

  const edit = (
    <ActionButton
      variant="default"
      icon={Pencil}
      requires={{ verb: 'patch', resource: props.resource, name, namespace }}
      onClick={() => update({ window: 'true' }, { push: true })}
    >
      Set window
    </ActionButton>
  );

  return (
    <>
      <Card title="Maintenance window" actions={edit}>
        <Text c="dimmed">{describeWindow(props.object) ?? without}</Text>
      </Card>
      {params.window && <EditWindow {...props} onClose={() => update({ window: undefined })} />}
    </>
  );
}

function EditWindow<T extends Tenant | Project>({ resource, object, onClose }: Props<T> & { onClose: () => void }) {
  const editor = useEditor(resource, object);
  return (
    <FormDrawer title={`Maintenance window of ${object.metadata.name}`} editor={editor} onClose={onClose}>
      <TextInput
        label="Schedule"
        description="A cron expression for the times at which the window opens. Clear all fields to remove the window."
        placeholder="0 2 * * SUN"
        {...editor.text(`${FIELD}.schedule`)}
      />
      <Group grow align="start">
        <TextInput label="Duration" placeholder="From 1h to 24h" {...editor.text(`${FIELD}.duration`)} />
        <TextInput label="Time zone" placeholder="UTC" {...editor.text(`${FIELD}.timeZone`)} />
      </Group>
    </FormDrawer>
  );
}
