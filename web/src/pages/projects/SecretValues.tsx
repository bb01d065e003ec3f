import { ActionIcon, Group, Stack, Textarea, Title } from '@mantine/core';
import { Eye, EyeOff, X } from 'lucide-react';
import { useState } from 'react';
import type { ProjectSecret } from '@/api/resources';
import { CopyIcon } from '@/components/CodeBlock';
import type { Editor } from '@/components/editor/useEditor';
import { AddKey } from './AddKey';
import classes from './projects.module.css';
import { decodeValue, encodeValue } from './secrets';

/** Stands for a hidden value. It has the same length for all, so that it reveals nothing. */
const MASK = '••••••••••••';

interface ValueProps {
  name: string;
  base64: string;
  /** True if the value came from the server. It then enters the page only when the user asks to see it. */
  stored: boolean;
  error?: string;
  /** Makes the value editable. `undefined` removes the key. */
  onChange?: (base64: string | undefined) => void;
}

export function Value({ name, base64, stored, error, onChange }: ValueProps) {
  const [shown, setShown] = useState(false);
  // Text that the user types may pass through the stored value, and must not vanish then.
  const [typed, setTyped] = useState(false);

  const text = decodeValue(base64);
  const isWithheld = stored && !shown && !typed;
  const visible = text ?? base64;
  // Typing replaces a value that is withheld, so a user can change it without seeing it.
  const withheld = onChange ? '' : MASK;

  return (
    <Textarea
      label={name}
      className={classes.value}
      wrapperProps={{ 'data-hidden': (!shown && !isWithheld) || undefined }}
      description={shown && text === undefined && 'This value is not text. It is shown in base64.'}
      value={isWithheld ? withheld : visible}
      placeholder={isWithheld ? 'Unchanged. Type to replace it' : undefined}
      readOnly={!onChange || (shown && text === undefined)}
      rows={shown ? Math.min(visible.split('\n').length, 10) : 1}
      autoFocus={!stored && base64 === ''}
      autoComplete="off"
      spellCheck={false}
      error={error}
      onChange={({ currentTarget }) => {
        setTyped(true);
        onChange?.(encodeValue(currentTarget.value));
      }}
      inputContainer={(input) => (
        <Group gap={4} wrap="nowrap">
          <div style={{ flex: 1 }}>{input}</div>
          <ActionIcon size={26} aria-label={`${shown ? 'Hide' : 'Show'} ${name}`} onClick={() => setShown(!shown)}>
            {shown ? <EyeOff size={14} /> : <Eye size={14} />}
          </ActionIcon>
          {onChange ? (
            <ActionIcon size={26} aria-label={`Remove ${name}`} onClick={() => onChange(undefined)}>
              <X size={14} />
            </ActionIcon>
          ) : (
            <CopyIcon text={visible} label={name} />
          )}
        </Group>
      )}
    />
  );
}

/** The fields for the values of a project secret or a shared secret. */
export function Values({ editor }: { editor: Editor<ProjectSecret> }) {
  const data = editor.draft.spec?.data ?? {};
  const set = (key: string, value: string | undefined) => editor.set(['spec', 'data', key], value);

  return (
    <Stack gap={8} mt={8}>
      <Title order={3}>Values</Title>
      {Object.entries(data).map(([key, value]) => (
        <Value
          key={key}
          name={key}
          base64={value}
          stored={value === editor.original.spec?.data?.[key]}
          error={editor.errorAt(`spec.data[${key}]`)}
          onChange={(next) => set(key, next)}
        />
      ))}
      <AddKey
        label="New key"
        placeholder="Key, such as password"
        action="Add key"
        existing={Object.keys(data)}
        onAdd={(key) => set(key, '')}
      />
    </Stack>
  );
}
