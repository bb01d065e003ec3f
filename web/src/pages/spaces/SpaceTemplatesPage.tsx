import { Button, Group, Select, TextInput, Title } from '@mantine/core';
import { LayoutPanelTop, Plus } from 'lucide-react';
import { useMemo, useState } from 'react';
import { useList } from '@/api/live';
import { SPACE_TEMPLATES, SPACES, type Template } from '@/api/resources';
import { FormDrawer } from '@/components/editor/ObjectForm';
import { useEditor } from '@/components/editor/useEditor';
import { ObjectListPage } from '@/components/ObjectListPage';
import { EmptyState } from '@/components/states';
import type { Column } from '@/components/table/DataTable';
import { ageColumn } from '../access/parts';
import { versionsOf } from '../create-tenant/versions';
import { TemplateText } from '../templates/ContentFields';
import { ParameterEditor } from '../templates/ParameterEditor';
import { branch, contentPath, indexOf, listVersions, OBJECTS } from '../templates/versioning';
import { countByTemplate } from './space';

const BLANK: Template = { metadata: { name: '' }, spec: { versions: [{ version: '1.0.0' }] } };

function columnsWith(counts: Map<string, number>): Column<Template>[] {
  return [
    { id: 'name', header: 'Name', width: 190, value: ({ metadata }) => metadata.name },
    { id: 'description', header: 'Description', value: ({ spec }) => spec?.description || spec?.displayName },
    { id: 'latest', header: 'Latest version', width: 116, value: (template) => versionsOf(template)[0] },
    {
      id: 'spaces',
      header: 'Spaces',
      width: 90,
      unsearchable: true,
      value: ({ metadata }) => counts.get(metadata.name) ?? 0,
    },
    ageColumn(),
  ];
}

export default function SpaceTemplatesPage() {
  const spaces = useList(SPACES).items;
  const columns = useMemo(() => columnsWith(countByTemplate(spaces)), [spaces]);
  return (
    <ObjectListPage
      title="Space templates"
      description="A space template is a reusable definition of spaces, with parameters and versions."
      noun="space template"
      resource={SPACE_TEMPLATES}
      blank={BLANK}
      columns={columns}
      deletion="No new space can be created from it. This cannot be undone."
      form={(template, onClose) => <SpaceTemplateForm template={template} onClose={onClose} />}
      empty={
        <EmptyState icon={LayoutPanelTop} title="No space templates yet">
          Create one, and allow it in a project.
        </EmptyState>
      }
    />
  );
}

function SpaceTemplateForm({ template, onClose }: { template: Template; onClose: () => void }) {
  const editor = useEditor(SPACE_TEMPLATES, template);
  const [chosen, choose] = useState<string>();
  const versions = listVersions(editor.draft).map(({ version }) => String(version ?? ''));
  const index = indexOf(editor.draft, chosen);
  const path = contentPath(index);

  const addVersion = () => {
    const next = branch(editor.original, editor.draft, index);
    editor.setDraft(next);
    choose(listVersions(next).at(-1)?.version);
  };

  const objects = (
    <TemplateText
      key={index}
      editor={editor}
      path={`${path}.${OBJECTS}`}
      label="Objects"
      hint="Manifests that are applied in the namespace, and kept in sync."
    />
  );

  return (
    <FormDrawer
      title={editor.isNew ? 'Create a space template' : `Edit space template ${template.metadata.name}`}
      editor={editor}
      views={{ Objects: objects }}
      onClose={onClose}
    >
      {editor.isNew && <TextInput label="Name" required data-autofocus {...editor.text('metadata.name')} />}
      <TextInput label="Display name" {...editor.text('spec.displayName')} />
      <TextInput label="Description" {...editor.text('spec.description')} />
      {!editor.isNew && (
        <Group gap={8} align="end" wrap="nowrap">
          <Select
            flex={1}
            label="Version"
            placeholder="The template has no versions"
            data={[...new Set(versions)]}
            value={versions[index] ?? null}
            onChange={(version) => choose(version ?? undefined)}
          />
          <Button variant="default" leftSection={<Plus size={14} />} onClick={addVersion}>
            New version
          </Button>
        </Group>
      )}
      <Title order={3} mt={8}>
        Parameters
      </Title>
      <ParameterEditor key={index} editor={editor} path={`${path}.parameters`} />
    </FormDrawer>
  );
}
