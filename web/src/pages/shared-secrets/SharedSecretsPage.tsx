import { TagsInput, TextInput } from '@mantine/core';
import { LockKeyhole } from 'lucide-react';
import { PLATFORM_NAMESPACE, PROJECTS, SHARED_SECRETS, type ProjectSecret } from '@/api/resources';
import { FormDrawer } from '@/components/editor/ObjectForm';
import { useEditor } from '@/components/editor/useEditor';
import { ObjectListPage } from '@/components/ObjectListPage';
import { EmptyState } from '@/components/states';
import type { Column } from '@/components/table/DataTable';
import { paths } from '@/lib/paths';
import { ageColumn, Names } from '../access/parts';
import { useNames } from '../projects/PolicyFields';
import { redactSecret } from '../projects/secrets';
import { Values } from '../projects/SecretValues';
import { grantedProjects, withProjects } from './grants';

const BLANK: ProjectSecret = { metadata: { name: '', namespace: PLATFORM_NAMESPACE } };

const COLUMNS: Column<ProjectSecret>[] = [
  { id: 'name', header: 'Name', width: 190, value: ({ metadata }) => metadata.name },
  { id: 'description', header: 'Description', value: ({ spec }) => spec?.description || spec?.displayName },
  { id: 'keys', header: 'Keys', value: ({ spec }) => Object.keys(spec?.data ?? {}).join(', ') },
  {
    id: 'projects',
    header: 'Granted to',
    value: (secret) => grantedProjects(secret).join(', '),
    cell: (secret) => <Names names={grantedProjects(secret)} link={paths.project} />,
  },
  ageColumn(),
];

export default function SharedSecretsPage() {
  return (
    <ObjectListPage
      title="Shared secrets"
      description="Secrets of the installation, for node providers and for the projects that they are granted to."
      noun="shared secret"
      resource={SHARED_SECRETS}
      blank={BLANK}
      columns={COLUMNS}
      deletion="Its values cannot be restored. Copies in projects and spaces keep their last values, and node providers that name it stop working."
      form={(secret, onClose) => <SharedSecretForm secret={secret} onClose={onClose} />}
      empty={
        <EmptyState icon={LockKeyhole} title="No shared secrets yet">
          Create one to give credentials to several projects, and to change them in one place.
        </EmptyState>
      }
    />
  );
}

function SharedSecretForm({ secret, onClose }: { secret: ProjectSecret; onClose: () => void }) {
  const editor = useEditor(SHARED_SECRETS, secret);
  const projects = useNames(PROJECTS);
  return (
    <FormDrawer
      title={editor.isNew ? 'Create a shared secret' : `Edit shared secret ${secret.metadata.name}`}
      editor={editor}
      redact={(object) => redactSecret(object, editor.original)}
      onClose={onClose}
    >
      {editor.isNew && <TextInput label="Name" required data-autofocus {...editor.text('metadata.name')} />}
      <TextInput label="Display name" {...editor.text('spec.displayName')} />
      <TextInput label="Description" {...editor.text('spec.description')} />
      <TagsInput
        label="Projects"
        description="Their spaces and secrets may receive the values, if a user who may use this secret asks for them."
        data={projects}
        value={grantedProjects(editor.draft)}
        error={editor.errorAt('spec.projects')}
        onChange={(names) => editor.setDraft((draft) => withProjects(draft, names))}
      />
      <Values editor={editor} />
    </FormDrawer>
  );
}
