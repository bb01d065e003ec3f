import { ActionIcon, NumberInput, Stack, Text, TextInput } from '@mantine/core';
import { X } from 'lucide-react';
import { useState } from 'react';
import type { KubeObject } from '@/api/resources';
import type { Editor } from '@/components/editor/useEditor';
import { formatPath, getIn, isObject } from '@/lib/json';
import { useCurrency } from '../cost/useCostReport';
import { AddKey } from '../projects/AddKey';
import { AmountInput } from '../projects/AmountInput';
import classes from './nodes.module.css';

export type Path = readonly (string | number)[];

interface FieldProps<T extends KubeObject> {
  editor: Editor<T>;
  path: Path;
  label: string;
  description?: string;
}

/** The name of a new object. */
export function NameField<T extends KubeObject>({ editor }: { editor: Editor<T> }) {
  if (!editor.isNew) return null;
  return (
    <TextInput
      label="Name"
      description="Lower-case letters, digits and hyphens. It cannot be changed."
      required
      data-autofocus
      {...editor.text('metadata.name')}
    />
  );
}

/** A whole number that is not negative. Clearing it removes the field. */
export function CountField<T extends KubeObject>({
  editor,
  path,
  ...input
}: FieldProps<T> & { placeholder?: string; required?: boolean }) {
  const value = getIn(editor.draft, path);
  return (
    <NumberInput
      {...input}
      hideControls
      allowDecimal={false}
      allowNegative={false}
      value={typeof value === 'number' ? value : ''}
      error={editor.errorAt(path)}
      onChange={(count) => editor.set(path, count === '' ? undefined : Number(count))}
    />
  );
}

/** The cost of a node type. It is entered in the price list's currency per hour, and stored in thousandths. */
export function CostField<T extends KubeObject>({ editor, path, ...input }: FieldProps<T> & { placeholder?: string }) {
  const stored = getIn(editor.draft, path);
  const currency = useCurrency();
  const toStored = (amount: string | number) => (amount === '' ? undefined : Math.round(Number(amount) * 1000) || 0);
  // The field keeps a text such as `2.50` for as long as it means the stored amount.
  const [typed, setTyped] = useState<string | number>('');
  const storedAmount = typeof stored === 'number' ? stored / 1000 : '';

  return (
    <NumberInput
      {...input}
      hideControls
      rightSection={currency}
      rightSectionWidth={48}
      decimalScale={3}
      allowNegative={false}
      value={toStored(typed) === stored ? typed : storedAmount}
      error={editor.errorAt(path)}
      onChange={(amount) => {
        setTyped(amount);
        editor.set(path, toStored(amount));
      }}
    />
  );
}

/** A map of strings, such as labels or resources. `noun` names one entry. `amounts` adds units to resources. */
export function MapField<T extends KubeObject>(
  props: FieldProps<T> & { noun: string; suggestions?: string[]; amounts?: boolean },
) {
  const { editor, path, label, description, noun, suggestions, amounts } = props;
  const [added, setAdded] = useState<string>();

  const value = getIn(editor.draft, path);
  const entries = isObject(value) ? value : {};
  const set = (key: string, text: string | undefined) => editor.set([...path, key], text);

  return (
    <Stack gap={6} role="group" aria-label={label}>
      <div>
        <Text fw={500}>{label}</Text>
        {description && (
          <Text size="xs" c="dimmed">
            {description}
          </Text>
        )}
      </div>
      {Object.entries(entries).map(([key, text]) => (
        <AmountInput
          key={key}
          resource={amounts ? key : ''}
          aria-label={key}
          autoFocus={key === added}
          value={String(text ?? '')}
          error={editor.errorAt(`${formatPath(path)}[${key}]`)}
          onChange={(typed) => set(key, typed)}
          inputContainer={(input) => (
            <div className={classes.pair}>
              <Text className={classes.key}>{key}</Text>
              {input}
              <ActionIcon size={32} aria-label={`Remove ${key}`} onClick={() => set(key, undefined)}>
                <X size={14} />
              </ActionIcon>
            </div>
          )}
        />
      ))}
      <AddKey
        label={`New ${noun}`}
        placeholder={`Name of the ${noun}`}
        action={`Add ${noun}`}
        suggestions={suggestions}
        existing={Object.keys(entries)}
        onAdd={(key) => {
          set(key, '');
          setAdded(key);
        }}
      />
    </Stack>
  );
}
