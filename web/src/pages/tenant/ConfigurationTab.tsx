import { Group, Stack, TextInput, Title } from '@mantine/core';
import type { ReactNode } from 'react';
import { TENANTS, type Tenant } from '@/api/resources';
import { ObjectForm } from '@/components/editor/ObjectForm';
import { useEditor, type Editor } from '@/components/editor/useEditor';
import { Card } from '@/components/Page';
import { getIn, setIn, toCount } from '@/lib/json';
import { hostOf, isExternal, projectOf, runtimeOf, usesHostNodes } from '@/lib/tenant';
import { KubernetesSetting, ValuesSections } from '../definition/ValuesForm';
import { ChartChange, ChartVersion } from './ChartVersion';
import { DefinitionPreview } from './DefinitionPreview';
import { AutomaticDeletion, DeletionProtection, ObjectsField, VALUES, ValuesField } from './fields';
import { TemplateParameters } from './TemplateParameters';
import { definitionOf } from './tenant';
import { changeCommands, pinnedVersion } from './upgrade';
import { KubernetesChange } from './UpgradeTab';

interface FieldsProps {
  tenant: Tenant;
  editor: Editor<Tenant>;
}

export function ConfigurationTab({ tenant }: { tenant: Tenant }) {
  const editor = useEditor(TENANTS, tenant);
  const props = { tenant, editor };
  const hasTemplate = Boolean(editor.draft.spec?.templateRef?.name);

  let views: Record<string, ReactNode> | undefined;
  if (hasTemplate) {
    views = {
      Preview: (
        <Stack gap="sm">
          <KubernetesChange {...props} />
          <DefinitionPreview {...props} />
        </Stack>
      ),
    };
  } else if (!isExternal(tenant)) {
    views = { Definition: <Definition {...props} /> };
  }

  return (
    <Card>
      <ObjectForm editor={editor} views={views} cli={changeCommands(editor.original, editor.draft)}>
        <Title order={2}>General</Title>
        <TextInput label="Display name" {...editor.text('spec.displayName')} />
        <TextInput label="Description" {...editor.text('spec.description')} />
        {!usesHostNodes(tenant) && (
          <Group grow align="start">
            <Count {...props} label="Simulated nodes" path="spec.simulatedNodes" />
            <Count {...props} label="GPUs per node" path="spec.simulatedGpusPerNode" />
          </Group>
        )}
        {!isExternal(tenant) && (
          <>
            <Title order={2} mt="xs">
              {hasTemplate ? 'Parameters' : 'Definition'}
            </Title>
            {hasTemplate ? <TemplateParameters {...props} /> : <DefinitionFields {...props} />}
          </>
        )}
        <Title order={2} mt="xs">
          Deletion
        </Title>
        {!isExternal(tenant) && <AutomaticDeletion {...props} />}
        <DeletionProtection editor={editor} />
      </ObjectForm>
    </Card>
  );
}

/** The form for the `vcluster.yaml` of a tenant cluster without a template. */
function DefinitionFields({ tenant, editor }: FieldsProps) {
  const project = projectOf(tenant);
  const before = editor.original.spec?.template;
  const source = String(getIn(editor.draft, VALUES) ?? '');

  // An empty definition differs from none.
  const onChange = (text: string) =>
    editor.set('spec.template', setIn(editor.draft.spec?.template, 'helmRelease.values', text || undefined));
  const values = { source, onChange };

  return (
    <>
      <Group grow align="start">
        <KubernetesSetting values={values} project={project} host={hostOf(tenant)} />
        {runtimeOf(tenant) === 'helm' && <ChartVersion tenant={tenant} editor={editor} />}
      </Group>
      {pinnedVersion(source) !== pinnedVersion(before?.helmRelease?.values) && (
        <KubernetesChange tenant={tenant} editor={editor} />
      )}
      <ChartChange tenant={tenant} editor={editor} />
      <ValuesSections values={values} project={project} />
    </>
  );
}

function Definition({ editor }: FieldsProps) {
  return (
    <>
      <ValuesField editor={editor} tall />
      <ObjectsField editor={editor} />
    </>
  );
}

function Count({ tenant, editor, label, path }: FieldsProps & { label: string; path: string }) {
  const isSet = getIn(definitionOf(tenant), `instanceTemplate.${path}`) !== undefined;
  return (
    <TextInput
      label={label}
      inputMode="numeric"
      placeholder="Project default"
      disabled={isSet}
      description={isSet && 'The template sets this.'}
      {...editor.text(path)}
      onChange={(event) => editor.set(path, toCount(event.currentTarget.value))}
    />
  );
}
