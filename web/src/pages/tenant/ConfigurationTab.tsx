import { Group, Input, Switch, Text, TextInput, Title } from '@mantine/core';
import { TENANTS, type Tenant } from '@/api/resources';
import { ObjectForm } from '@/components/editor/ObjectForm';
import { useEditor, type Editor } from '@/components/editor/useEditor';
import { YamlEditor } from '@/components/editor/YamlEditor';
import { Card } from '@/components/Page';
import { getIn } from '@/lib/json';
import { DefinitionPreview } from './DefinitionPreview';
import { DurationSelect } from './DurationSelect';
import { DELETE_AFTER, isDefined, sleepConfig } from './sleep';
import { TemplateParameters } from './TemplateParameters';
import { annotation, definitionOf, NON_DELETABLE } from './tenant';
import { changeCommands } from './upgrade';

const DELETION_LIMITS = [1, 2, 7, 14, 30, 90].map((days) => days * 86_400);

interface FieldsProps {
  tenant: Tenant;
  editor: Editor<Tenant>;
}

export function ConfigurationTab({ tenant }: { tenant: Tenant }) {
  const editor = useEditor(TENANTS, tenant);
  const props = { tenant, editor };
  const hasTemplate = Boolean(editor.draft.spec?.templateRef?.name);
  const views = hasTemplate ? { Preview: <DefinitionPreview {...props} /> } : undefined;
  return (
    <Card>
      <ObjectForm editor={editor} views={views} cli={changeCommands(editor.original, editor.draft)}>
        <Title order={2}>General</Title>
        <TextInput label="Display name" {...editor.text('spec.displayName')} />
        <TextInput label="Description" {...editor.text('spec.description')} />
        <Group grow align="start">
          <Count {...props} label="Simulated nodes" name="hanse.dev/simulated-nodes" />
          <Count {...props} label="GPUs per node" name="hanse.dev/simulated-gpus-per-node" />
        </Group>
        <Title order={2} mt="xs">
          {hasTemplate ? 'Parameters' : 'Definition'}
        </Title>
        {hasTemplate ? <TemplateParameters {...props} /> : <InlineDefinition editor={editor} />}
        <Title order={2} mt="xs">
          Deletion
        </Title>
        <Deletion {...props} />
      </ObjectForm>
    </Card>
  );
}

function Count({ tenant, editor, label, name }: FieldsProps & { label: string; name: string }) {
  const path = annotation(name);
  const definition = definitionOf(tenant);
  const isSet = [path, ['instanceTemplate', ...path]].some((place) => getIn(definition, place) !== undefined);
  return (
    <TextInput
      label={label}
      inputMode="numeric"
      placeholder="Project default"
      disabled={isSet}
      description={isSet && 'The template sets this.'}
      {...editor.text(path)}
    />
  );
}

function InlineDefinition({ editor }: { editor: Editor<Tenant> }) {
  const fields = [
    ['vcluster.yaml', 'spec.template.helmRelease.values', 'A configuration that does not become ready is rolled back.'],
    ['Objects', 'spec.template.objects', 'Manifests that are kept applied inside. Removing one deletes the object.'],
  ] as const;
  return fields.map(([label, path, description]) => {
    const { error, ...bound } = editor.text(path);
    return (
      <Input.Wrapper key={path} label={label} labelElement="div" error={error}>
        <YamlEditor
          label={label}
          {...bound}
          invalid={error !== undefined}
          // The syntax check expects a single document.
          unchecked={label === 'Objects'}
          minHeight={96}
          maxHeight={260}
        />
        <Text size="xs" c="dimmed" my={4}>
          {description}
        </Text>
      </Input.Wrapper>
    );
  });
}

function Deletion({ tenant, editor }: FieldsProps) {
  const protection = editor.text(annotation(NON_DELETABLE));
  const defined = isDefined(tenant, 'deleteAfter') && {
    value: String(sleepConfig(tenant).spec?.deleteAfter),
    disabled: true,
    description: 'The template or vcluster.yaml sets this.',
  };
  return (
    <>
      <DurationSelect
        label="Delete after inactivity"
        description="Time asleep counts as inactivity."
        choices={DELETION_LIMITS}
        {...editor.text(annotation(DELETE_AFTER))}
        {...defined}
      />
      <Switch
        label="Deletion protection"
        description="Rejects manual and automatic deletion, and the deletion of the project."
        checked={protection.value === 'true'}
        error={protection.error}
        onChange={(event) => protection.onChange(event.currentTarget.checked ? 'true' : '')}
      />
    </>
  );
}
