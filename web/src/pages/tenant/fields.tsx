import { Input, Switch, Text } from '@mantine/core';
import type { Tenant } from '@/api/resources';
import type { Editor } from '@/components/editor/useEditor';
import { YamlEditor } from '@/components/editor/YamlEditor';
import { DurationSelect } from './DurationSelect';
import { DELETE_AFTER, isDefined, sleepConfig } from './sleep';
import { annotation, NON_DELETABLE } from './tenant';

/** Path of the `vcluster.yaml` of a tenant cluster without a template. */
export const VALUES = 'spec.template.helmRelease.values';
const DELETION_LIMITS = [1, 2, 7, 14, 30, 90].map((days) => days * 86_400);

interface FieldProps {
  editor: Editor<Tenant>;
}

function YamlField({
  editor,
  label,
  path,
  description,
  unchecked,
  tall,
}: FieldProps & { label: string; path: string; description: string; unchecked?: boolean; tall?: boolean }) {
  const { error, ...bound } = editor.text(path);
  return (
    <Input.Wrapper label={label} labelElement="div" error={error}>
      <YamlEditor
        label={label}
        {...bound}
        invalid={error !== undefined}
        unchecked={unchecked}
        minHeight={tall ? 240 : 96}
        maxHeight={tall ? '50dvh' : 260}
      />
      <Text size="xs" c="dimmed" my={4}>
        {description}
      </Text>
    </Input.Wrapper>
  );
}

/** The Helm values of a tenant cluster without a template. */
export function ValuesField({ editor, tall }: FieldProps & { tall?: boolean }) {
  return (
    <YamlField
      editor={editor}
      label="vcluster.yaml"
      path={VALUES}
      tall={tall}
      description="A configuration that does not become ready is rolled back."
    />
  );
}

/** The objects of a tenant cluster or a space without a template. */
export function ObjectsField({ editor }: FieldProps) {
  return (
    <YamlField
      editor={editor}
      label="Objects"
      path="spec.template.objects"
      description="Manifests that are kept applied inside. Removing one deletes the object."
      // The syntax check expects a single document.
      unchecked
    />
  );
}

export function DeletionProtection({ editor }: FieldProps) {
  const protection = editor.text(annotation(NON_DELETABLE));
  return (
    <Switch
      label="Deletion protection"
      description="Rejects manual and automatic deletion, and the deletion of the project."
      checked={protection.value === 'true'}
      error={protection.error}
      onChange={(event) => protection.onChange(event.currentTarget.checked ? 'true' : '')}
    />
  );
}

/** The inactivity limit of a tenant cluster or a space. */
export function AutomaticDeletion({ tenant, editor }: FieldProps & { tenant: Tenant }) {
  const defined = isDefined(tenant, 'deleteAfter') && {
    value: String(sleepConfig(tenant).spec?.deleteAfter),
    disabled: true,
    description: 'The template or vcluster.yaml sets this.',
  };
  return (
    <DurationSelect
      label="Delete after inactivity"
      description="Time asleep counts as inactivity."
      choices={DELETION_LIMITS}
      {...editor.text(annotation(DELETE_AFTER))}
      {...defined}
    />
  );
}
