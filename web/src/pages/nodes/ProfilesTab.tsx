import { ActionIcon, Button, Group, Select, Stack, Text, Textarea, TextInput } from '@mantine/core';
import { Plus, Tags, X } from 'lucide-react';
import { objectKey } from '@/api/resources';
import { ActionButton } from '@/components/actions';
import { FormDrawer } from '@/components/editor/ObjectForm';
import { useEditor, type Editor } from '@/components/editor/useEditor';
import { EmptyState } from '@/components/states';
import { DataTable } from '@/components/table/DataTable';
import { useSearchParams } from '@/lib/navigation';
import { EditGuard } from '../projects/EditGuard';
import { PROFILE_COLUMNS } from './columns';
import { DeleteItem } from './DeleteItem';
import { MapField, NameField } from './fields';
import { NODE_PROFILES, type NodeProfile } from './kinds';
import { useCatalog } from './useCatalog';

const NEW_PROFILE: NodeProfile = { metadata: { name: '' }, spec: {} };
const EFFECTS = ['NoSchedule', 'PreferNoSchedule', 'NoExecute'];

export function ProfilesTab() {
  const [params, update] = useSearchParams();
  const { list, isComplete, projectSelect } = useCatalog(NODE_PROFILES, ({ nodeProfiles }) => nodeProfiles);

  // What a project lists has no UID, so it cannot be edited.
  const edited = isComplete ? list.items.find(({ metadata }) => metadata.name === params.edit) : undefined;
  const shown = params.create ? NEW_PROFILE : edited;

  const menu = (profile: NodeProfile) => (
    <DeleteItem
      resource={NODE_PROFILES}
      object={profile}
      noun="profile"
      consequence="No node may be using it. Pools that name it can no longer claim nodes."
    />
  );
  const create = (
    <ActionButton
      icon={Plus}
      requires={{ verb: 'create', resource: NODE_PROFILES }}
      onClick={() => update({ create: 'true' }, { push: true })}
    >
      Create profile
    </ActionButton>
  );

  return (
    <>
      <DataTable
        label="Node profiles"
        list={list}
        columns={PROFILE_COLUMNS}
        defaultSort="name"
        rowKey={objectKey}
        onRowClick={isComplete ? ({ metadata }) => update({ edit: metadata.name }, { push: true }) : undefined}
        rowMenu={isComplete ? menu : undefined}
        toolbar={isComplete ? create : projectSelect}
        empty={
          <EmptyState icon={Tags} title="No node profiles">
            An administrator can create a profile, which gives nodes labels, annotations and taints.
          </EmptyState>
        }
      />
      {shown && (
        <ProfileDrawer
          key={shown.metadata.name}
          profile={shown}
          onClose={() => update({ create: undefined, edit: undefined })}
        />
      )}
    </>
  );
}

function ProfileDrawer({ profile, onClose }: { profile: NodeProfile; onClose: () => void }) {
  const editor = useEditor(NODE_PROFILES, profile);
  const title = editor.isNew ? 'Create a node profile' : `Node profile ${profile.metadata.name}`;
  return (
    <FormDrawer title={title} editor={editor} onClose={onClose}>
      <EditGuard requires={editor.requires}>
        <NameField editor={editor} />
        <TextInput label="Display name" {...editor.text('spec.displayName')} />
        <Textarea label="Description" rows={2} {...editor.text('spec.description')} />
        <MapField editor={editor} path={['spec', 'nodeLabels']} label="Labels" noun="label" />
        <MapField editor={editor} path={['spec', 'nodeAnnotations']} label="Annotations" noun="annotation" />
        <Taints editor={editor} field="taints" label="Taints" />
        <Taints editor={editor} field="startupTaints" label="Startup taints" />
      </EditGuard>
    </FormDrawer>
  );
}

interface TaintsProps {
  editor: Editor<NodeProfile>;
  field: 'taints' | 'startupTaints';
  label: string;
}

function Taints({ editor, field, label }: TaintsProps) {
  const taints = editor.draft.spec?.[field] ?? [];
  return (
    <Stack gap={6} role="group" aria-label={label}>
      <Text fw={500}>{label}</Text>
      {taints.map((taint, index) => {
        const path = `spec.${field}[${index}]`;
        return (
          <Group key={index} gap={8} align="start" wrap="nowrap">
            <TextInput flex={3} aria-label="Key" placeholder="Key" {...editor.text(`${path}.key`)} />
            <TextInput flex={2} aria-label="Value" placeholder="Value" {...editor.text(`${path}.value`)} />
            <Select
              flex={3}
              aria-label="Effect"
              data={EFFECTS}
              {...editor.text(`${path}.effect`)}
              value={taint.effect ?? 'NoSchedule'}
            />
            <ActionIcon size={32} aria-label={`Remove taint ${index + 1}`} onClick={() => editor.set(path, undefined)}>
              <X size={14} />
            </ActionIcon>
          </Group>
        );
      })}
      <Button
        variant="default"
        w="fit-content"
        leftSection={<Plus size={14} />}
        onClick={() => editor.set(['spec', field, taints.length], { effect: 'NoSchedule' })}
      >
        Add taint
      </Button>
    </Stack>
  );
}
