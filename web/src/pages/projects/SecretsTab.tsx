import { Drawer, Group, Stack, Text, TextInput, Title } from '@mantine/core';
import { KeyRound, Pencil, Plus, Trash2 } from 'lucide-react';
import { useList } from '@/api/live';
import { objectKey, PROJECT_SECRETS, type Project, type ProjectSecret } from '@/api/resources';
import { remove } from '@/api/write';
import { ActionButton, ActionMenuItem } from '@/components/actions';
import { Age } from '@/components/Age';
import { CodeBlock } from '@/components/CodeBlock';
import { confirm } from '@/components/ConfirmDialog';
import { FormDrawer } from '@/components/editor/ObjectForm';
import { useEditor } from '@/components/editor/useEditor';
import { Owner } from '@/components/Owner';
import { EmptyState, Notice } from '@/components/states';
import { DataTable, type Column } from '@/components/table/DataTable';
import { command } from '@/lib/format';
import { useSearchParams } from '@/lib/navigation';
import { projectNamespace } from '@/lib/tenant';
import { terminatingReason } from './actions';
import { describeSource, redactSecret, sourceKind, syncCondition } from './secrets';
import { SourceFields, SourceNotice, SyncBadge } from './SecretSource';
import { Value, Values } from './SecretValues';

const COLUMNS: Column<ProjectSecret>[] = [
  { id: 'name', header: 'Name', width: 170, value: ({ metadata }) => metadata.name },
  { id: 'description', header: 'Description', value: ({ spec }) => spec?.description || spec?.displayName },
  { id: 'keys', header: 'Keys', value: ({ spec }) => Object.keys(spec?.data ?? {}).join(', ') },
  { id: 'source', header: 'Source', value: describeSource },
  {
    id: 'status',
    header: 'Status',
    width: 110,
    unsearchable: true,
    value: (secret) => syncCondition(secret)?.status,
    cell: (secret) => <SyncBadge secret={secret} />,
  },
  {
    id: 'owner',
    header: 'Owner',
    width: 120,
    wideOnly: true,
    value: ({ spec }) => spec?.owner?.user ?? spec?.owner?.team,
    cell: ({ spec }) => <Owner owner={spec?.owner} />,
  },
  {
    id: 'age',
    header: 'Age',
    width: 64,
    unsearchable: true,
    value: ({ metadata }) => -Date.parse(metadata.creationTimestamp ?? ''),
    cell: ({ metadata }) => <Age time={metadata.creationTimestamp} />,
  },
];

const action = (verb: string, { metadata: { namespace, name } }: ProjectSecret) => ({
  verb,
  resource: PROJECT_SECRETS,
  namespace,
  name,
});

function deleteSecret(secret: ProjectSecret): void {
  const { name, namespace } = secret.metadata;
  confirm({
    title: `Delete secret ${name}?`,
    body: 'Its values cannot be restored, and the Secrets in tenant clusters that refer to it are no longer updated.',
    action: 'Delete secret',
    danger: true,
    cli: command('kubectl', '--context', 'hanse_management', '-n', namespace, 'delete', 'projectsecret', name),
    run: () => remove(PROJECT_SECRETS, secret),
  });
}

export function SecretsTab({ project }: { project: Project }) {
  const namespace = projectNamespace(project.metadata.name);
  const list = useList(PROJECT_SECRETS, { namespace });
  const [params, update] = useSearchParams();
  const selected = list.items.find(({ metadata }) => metadata.name === params.secret);

  const open = ({ metadata }: ProjectSecret, edit?: string) => update({ secret: metadata.name, edit }, { push: true });
  const close = () => update({ secret: undefined, edit: undefined, create: undefined });

  return (
    <>
      {params.secret && !selected && !list.loading && !list.error && (
        <Notice tone="warning">There is no secret {params.secret}.</Notice>
      )}
      <DataTable
        label="Secrets"
        list={list}
        columns={COLUMNS}
        defaultSort="name"
        rowKey={objectKey}
        onRowClick={(secret) => open(secret)}
        rowMenu={(secret) => (
          <>
            <ActionMenuItem icon={Pencil} requires={action('patch', secret)} onClick={() => open(secret, 'true')}>
              Edit
            </ActionMenuItem>
            <ActionMenuItem
              icon={Trash2}
              requires={action('delete', secret)}
              onClick={() => deleteSecret(secret)}
              danger
            >
              Delete
            </ActionMenuItem>
          </>
        )}
        toolbar={
          <ActionButton
            icon={Plus}
            requires={{ verb: 'create', resource: PROJECT_SECRETS, namespace }}
            disabledReason={terminatingReason(project)}
            onClick={() => update({ create: 'true' }, { push: true })}
          >
            Create secret
          </ActionButton>
        }
        empty={
          <EmptyState icon={KeyRound} title="No secrets yet">
            Create a secret to share credentials with the project's tenant clusters, and to change them in one place.
          </EmptyState>
        }
      />
      {params.create && <SecretForm secret={{ metadata: { name: '', namespace } }} onClose={close} />}
      {selected && params.edit && <SecretForm key={selected.metadata.uid} secret={selected} onClose={close} />}
      {selected && !params.edit && (
        <SecretDrawer secret={selected} onEdit={() => update({ edit: 'true' })} onClose={close} />
      )}
    </>
  );
}

function SecretDrawer({ secret, onEdit, onClose }: { secret: ProjectSecret; onEdit: () => void; onClose: () => void }) {
  const { metadata, spec } = secret;
  const values = Object.entries(spec?.data ?? {});
  const usage = [
    command('kubectl', 'create', 'secret', 'generic', metadata.name),
    command('kubectl', 'label', 'secret', metadata.name, `loft.sh/project-secret-name=${metadata.name}`),
  ];

  return (
    <Drawer opened onClose={onClose} title={`Secret ${metadata.name}`} size="min(640px, 92vw)">
      <Stack>
        <Group justify="space-between" wrap="nowrap">
          <Text c="dimmed">{[spec?.displayName, spec?.description].filter(Boolean).join(' · ')}</Text>
          <ActionButton variant="default" flex="none" icon={Pencil} requires={action('patch', secret)} onClick={onEdit}>
            Edit
          </ActionButton>
        </Group>
        <SourceNotice secret={secret} />
        {values.length === 0 && sourceKind(secret) === 'None' && (
          <EmptyState title="No values yet">Edit the secret to add a key.</EmptyState>
        )}
        {values.map(([key, value]) => (
          <Value key={`${metadata.uid}/${key}`} name={key} base64={value} stored />
        ))}
        <Stack gap={6} mt={8}>
          <Title order={3}>Use it in a tenant cluster</Title>
          <Text c="dimmed">Hanse copies the values into every Secret with this label, and keeps them current.</Text>
          <CodeBlock label="commands for a tenant cluster" code={usage.join('\n')} />
        </Stack>
      </Stack>
    </Drawer>
  );
}

function SecretForm({ secret, onClose }: { secret: ProjectSecret; onClose: () => void }) {
  const editor = useEditor(PROJECT_SECRETS, secret);
  return (
    <FormDrawer
      title={editor.isNew ? 'Create a secret' : `Edit secret ${secret.metadata.name}`}
      editor={editor}
      redact={(object) => redactSecret(object, editor.original)}
      onClose={onClose}
    >
      {editor.isNew && <TextInput label="Name" required data-autofocus {...editor.text('metadata.name')} />}
      <TextInput label="Display name" {...editor.text('spec.displayName')} />
      <TextInput label="Description" {...editor.text('spec.description')} />
      <SourceFields editor={editor} />
      {sourceKind(editor.draft) === 'None' && <Values editor={editor} />}
      <Notice tone="neutral">Every member with the role User or Admin can read these values.</Notice>
    </FormDrawer>
  );
}
