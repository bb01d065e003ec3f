import { Autocomplete, Button, Group } from '@mantine/core';
import { Plus } from 'lucide-react';
import { useState, type KeyboardEvent } from 'react';

interface AddKeyProps {
  /** Accessible name of the field. */
  label: string;
  placeholder: string;
  /** Text of the button. */
  action: string;
  suggestions?: string[];
  existing: string[];
  onAdd: (key: string) => void;
}

/** A field that adds a key to a map. The form edits the value once the key exists, so keys are always distinct. */
export function AddKey({ label, placeholder, action, suggestions = [], existing, onAdd }: AddKeyProps) {
  const [text, setText] = useState('');
  const key = text.trim();
  const isTaken = existing.includes(key);

  const add = (name: string) => {
    if (!name || existing.includes(name)) return;
    onAdd(name);
    // Choosing a suggestion writes it into the field after this handler.
    queueMicrotask(() => setText(''));
  };

  const onKeyDown = (event: KeyboardEvent) => {
    if (event.key !== 'Enter' || event.currentTarget.getAttribute('aria-activedescendant')) return;
    event.preventDefault();
    add(key);
  };

  return (
    <Group gap={8} align="start" wrap="nowrap">
      <Autocomplete
        flex={1}
        aria-label={label}
        placeholder={placeholder}
        data={suggestions.filter((name) => !existing.includes(name))}
        value={text}
        error={isTaken && 'This name is already in the list.'}
        onChange={setText}
        onOptionSubmit={add}
        onKeyDown={onKeyDown}
      />
      <Button variant="default" leftSection={<Plus size={14} />} disabled={!key || isTaken} onClick={() => add(key)}>
        {action}
      </Button>
    </Group>
  );
}
