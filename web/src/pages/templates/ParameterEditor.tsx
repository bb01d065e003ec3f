import {
  ActionIcon,
  Button,
  Checkbox,
  Group,
  NumberInput,
  Select,
  Stack,
  TagsInput,
  Text,
  TextInput,
  UnstyledButton,
} from '@mantine/core';
import { ArrowDown, ArrowUp, ChevronDown, ChevronRight, Plus, X } from 'lucide-react';
import { useState } from 'react';
import type { Template } from '@/api/resources';
import { Badge } from '@/components/Badge';
import type { Editor } from '@/components/editor/useEditor';
import { getIn } from '@/lib/json';
import type { Parameter } from '../create-tenant/parameters';
import classes from './templates.module.css';

/** Most parameters of a version that the server accepts. */
const MAX_PARAMETERS = 100;
const TYPES = ['string', 'multiline', 'number', 'boolean', 'password'];

interface Props {
  editor: Editor<Template>;
  path: string;
}

/** Edits the list of parameter definitions at `path`. One of them is expanded, and those with an error. */
export function ParameterEditor({ editor, path }: Props) {
  const parameters = (getIn(editor.draft, path) ?? []) as Parameter[];
  const [expanded, setExpanded] = useState<number>();

  const replace = (next: Parameter[], expand?: number) => {
    editor.set(path, next.length > 0 ? next : undefined);
    setExpanded(expand);
  };

  return (
    <Stack gap={8}>
      {parameters.length === 0 && (
        <Text c="dimmed">A parameter is a value that users choose when they use the template.</Text>
      )}
      {parameters.map((parameter, index) => {
        const name = parameter.variable || 'New parameter';
        const hasError = editor.error?.causes.some(({ field }) => field.startsWith(`${path}[${index}]`)) ?? false;
        const isOpen = expanded === index || hasError;
        const others = parameters.toSpliced(index, 1);
        const move = (to: number) => replace(others.toSpliced(to, 0, parameter), isOpen ? to : undefined);

        return (
          <div
            key={index}
            className={classes.parameter}
            role="group"
            aria-label={`Parameter ${name}`}
            data-invalid={hasError || undefined}
          >
            <Group gap={0} pr={6} wrap="nowrap">
              <Summary parameter={parameter} isOpen={isOpen} onClick={() => setExpanded(isOpen ? undefined : index)} />
              <ActionIcon
                size={26}
                bg="none"
                aria-label={`Move ${name} up`}
                disabled={index === 0}
                onClick={() => move(index - 1)}
              >
                <ArrowUp size={14} />
              </ActionIcon>
              <ActionIcon
                size={26}
                bg="none"
                aria-label={`Move ${name} down`}
                disabled={index === others.length}
                onClick={() => move(index + 1)}
              >
                <ArrowDown size={14} />
              </ActionIcon>
              <ActionIcon size={26} aria-label={`Remove ${name}`} onClick={() => replace(others)}>
                <X size={14} />
              </ActionIcon>
            </Group>
            {isOpen && <Definition editor={editor} path={`${path}[${index}]`} parameter={parameter} />}
          </div>
        );
      })}
      {parameters.length < MAX_PARAMETERS && (
        <Button
          variant="default"
          w="fit-content"
          leftSection={<Plus size={14} />}
          onClick={() => replace([...parameters, { variable: '' }], parameters.length)}
        >
          Add parameter
        </Button>
      )}
    </Stack>
  );
}

function Summary({ parameter, isOpen, onClick }: { parameter: Parameter; isOpen: boolean; onClick: () => void }) {
  const Chevron = isOpen ? ChevronDown : ChevronRight;
  return (
    <UnstyledButton className={classes.summary} aria-expanded={isOpen} onClick={onClick}>
      <Chevron size={14} aria-hidden />
      <Text span fw={500} truncate flex="none" maw="55%">
        {parameter.variable || 'New parameter'}
      </Text>
      <Text span c="dimmed" truncate flex={1} title={parameter.label}>
        {parameter.label}
      </Text>
      {parameter.required && <Badge tone="info">required</Badge>}
      <Badge>{parameter.type || 'string'}</Badge>
    </UnstyledButton>
  );
}

function Definition({ editor, path, parameter }: Props & { parameter: Parameter }) {
  const type = parameter.type || 'string';
  const text = (field: keyof Parameter) => editor.text(`${path}.${field}`);

  const setType = (next: string | null) => {
    // Checks that the new type has no field for would stay in force unseen.
    const hidden: string[] = [];
    if (next !== 'number') hidden.push('min', 'max');
    if (next === 'boolean') hidden.push('options', 'validation', 'invalidation', 'placeholder');
    for (const field of hidden) editor.set(`${path}.${field}`, undefined);
    editor.set(`${path}.type`, next ?? undefined);
  };

  const bound = (field: 'min' | 'max') => ({
    allowDecimal: false,
    value: parameter[field] ?? '',
    error: editor.errorAt(`${path}.${field}`),
    onChange: (value: string | number) => editor.set(`${path}.${field}`, typeof value === 'number' ? value : undefined),
  });

  return (
    <div className={classes.fields}>
      <TextInput label="Variable" required autoFocus={!parameter.variable} {...text('variable')} />
      <Select label="Type" data={TYPES} value={type} error={editor.errorAt(`${path}.type`)} onChange={setType} />
      <TextInput label="Label" {...text('label')} />
      <TextInput label="Form section" {...text('section')} />
      <TextInput label="Help text" className={classes.wide} {...text('description')} />
      {type === 'boolean' ? (
        <Select label="Default" placeholder="false" data={['true', 'false']} {...text('defaultValue')} />
      ) : (
        <>
          <TextInput label="Default" {...text('defaultValue')} />
          <TextInput label="Placeholder" {...text('placeholder')} />
          {type === 'number' && <NumberInput label="Minimum" {...bound('min')} />}
          {type === 'number' && <NumberInput label="Maximum" {...bound('max')} />}
          <TagsInput
            label="Options"
            className={classes.wide}
            placeholder="Type a value and press Enter"
            splitChars={[]}
            {...editor.list(`${path}.options`)}
          />
          <TextInput label="Must match" placeholder="Regular expression" {...text('validation')} />
          <TextInput label="Must not match" placeholder="Regular expression" {...text('invalidation')} />
        </>
      )}
      <Checkbox label="Required" className={classes.wide} {...editor.flag(`${path}.required`)} />
    </div>
  );
}
