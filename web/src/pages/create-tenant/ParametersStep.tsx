import { Button, Group, Input, NumberInput, Stack } from '@mantine/core';
import { useMutation } from '@tanstack/react-query';
import { useEffect, useRef, type ReactNode } from 'react';
import type { ApiError } from '@/api/client';
import { YamlEditor } from '@/components/editor/YamlEditor';
import { Notice } from '@/components/states';
import { sentence } from '@/lib/format';
import { ChartVersionField, ValuesSections } from '../definition/ValuesForm';
import classes from './create.module.css';
import { FIELDS, type Draft } from './draft';
import { Equivalents } from './Equivalents';
import { ParameterFields } from './ParameterFields';
import { parameterField, readValues, type Parameter } from './parameters';
import { causesAt, errorAt, fetchPreview, usePreview } from './preview';
import { StepForm } from './Steps';

export interface StepProps {
  draft: Draft;
  onChange: (changes: Partial<Draft>) => void;
  onBack: () => void;
  onNext: () => void;
}

/** The fields that this step sets. */
export const DEFINITION_FIELDS = [FIELDS.parameters, FIELDS.values, FIELDS.nodes, FIELDS.gpus, FIELDS.chart];

export function ParametersStep({ parameters, ...props }: StepProps & { parameters: Parameter[] }) {
  const { draft, onChange, onBack, onNext } = props;
  // A mistake in the next step must not hide those in this one.
  const definition = { ...draft, name: '', owner: undefined, placement: '', standby: '', kubernetes: '', store: '' };
  const preview = usePreview(definition);

  const fields = useRef<HTMLDivElement>(null);
  useEffect(() => fields.current?.querySelector<HTMLElement>('input:not([type=hidden]), textarea')?.focus(), []);

  const check = useMutation({ mutationFn: () => fetchPreview(definition) });
  const submit = () =>
    check.mutate(undefined, {
      onSuccess: ({ error }) => {
        if (causesAt(error, ...DEFINITION_FIELDS).length === 0) return onNext();
        setTimeout(() => fields.current?.querySelector<HTMLElement>('[aria-invalid=true]')?.focus());
      },
    });

  // Until the user tries to continue, a field that is still empty is not a mistake.
  const filled = [...(readValues(draft.parameters)?.keys() ?? [])].map(parameterField);
  const parameterError = (field: string) =>
    check.isIdle && !filled.includes(field) ? undefined : errorAt(preview?.error, field);
  const shown = draft.template ? parameters.map(({ variable = '' }) => parameterField(variable)) : DEFINITION_FIELDS;

  const buttons = (
    <>
      <Button variant="default" onClick={onBack}>
        Back
      </Button>
      <Button type="submit" loading={check.isPending}>
        Continue
      </Button>
    </>
  );

  return (
    <StepForm
      label="Parameters"
      onSubmit={submit}
      notices={<OtherErrors error={preview?.error} shown={shown} />}
      buttons={buttons}
    >
      <div className={classes.split}>
        <div ref={fields}>
          {draft.template ? (
            <ParameterFields
              parameters={parameters}
              value={draft.parameters}
              onChange={(text) => onChange({ parameters: text })}
              errorAt={parameterError}
            />
          ) : (
            <InlineFields {...props} error={preview?.error} />
          )}
        </div>
        <Stack gap={8} miw={0} className={classes.beside}>
          <Equivalents
            draft={draft}
            preview={preview}
            editor={!draft.template && <ValuesEditor {...props} error={preview?.error} />}
          />
          {!draft.template && <ValuesErrors error={preview?.error} />}
        </Stack>
      </div>
    </StepForm>
  );
}

function InlineFields({ draft, onChange, error }: StepProps & { error?: ApiError }) {
  const count = (field: 'nodes' | 'gpus') => ({
    min: 0,
    allowDecimal: false,
    allowNegative: false,
    placeholder: 'Default of the project',
    value: draft[field] === '' ? '' : Number(draft[field]),
    error: errorAt(error, FIELDS[field]),
    onChange: (value: string | number) => onChange({ [field]: String(value) }),
  });

  return (
    <Stack gap="sm">
      <Group grow align="start">
        <NumberInput label="Simulated nodes" {...count('nodes')} />
        <NumberInput label="GPUs per node" {...count('gpus')} />
      </Group>
      <ChartVersionField
        project={draft.project}
        value={draft.chart}
        error={errorAt(error, FIELDS.chart)}
        onChange={(chart) => onChange({ chart })}
      />
      <ValuesSections
        project={draft.project}
        values={{ source: draft.values, onChange: (values) => onChange({ values }) }}
      />
    </Stack>
  );
}

function ValuesEditor({ draft, onChange, error }: StepProps & { error?: ApiError }) {
  return (
    <YamlEditor
      label="vcluster.yaml"
      value={draft.values}
      onChange={(values) => onChange({ values })}
      invalid={causesAt(error, FIELDS.values).length > 0}
      minHeight={220}
      maxHeight="50dvh"
    />
  );
}

/** The server's errors about `vcluster.yaml`, each with the path of its setting. */
function ValuesErrors({ error }: { error?: ApiError }) {
  const causes = causesAt(error, FIELDS.values);
  const messages = causes.map(({ field, message }) => `${/\[(.*)\]$/.exec(field)?.[1] ?? 'vcluster.yaml'}: ${message}`);
  return messages.length > 0 && <Input.Error>{messages.join('; ')}</Input.Error>;
}

/** Shows the part of an error that is not about the fields in `shown`. */
export function OtherErrors({
  error,
  shown,
  action,
}: {
  error?: ApiError;
  shown: (string | string[])[];
  action?: ReactNode;
}) {
  const atFields = causesAt(error, ...shown);
  const others = error?.causes.filter((cause) => !atFields.includes(cause)) ?? [];
  if (!error || (atFields.length > 0 && others.length === 0)) return null;
  return (
    <Notice tone="danger" action={action}>
      {others.length === 0 && sentence(error.message)}
      {others.map(({ field, message }) => (
        <div key={field + message}>
          {field}: {sentence(message)}
        </div>
      ))}
    </Notice>
  );
}
