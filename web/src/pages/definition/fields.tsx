/** Fields that edit one setting of a `vcluster.yaml` in place. */

import { Autocomplete, ComboboxChevron, Switch, TagsInput, Text, type AutocompleteProps } from '@mantine/core';
import { useState } from 'react';
import { sentence } from '@/lib/format';
import { useUnit } from '../projects/AmountInput';
import { readSetting, writeSetting, type Path } from '../templates/templatedYaml';
import { describeSchedule } from '../tenant/sleep';
import type { Texts } from './edits';

/** The text that the fields edit. */
export interface Values {
  source: string;
  /** Expressions that insert a parameter of the template. */
  references?: string[];
  onChange: (source: string) => void;
}

const UNAPPLIED = 'Not applied. Edit this in the vcluster.yaml.';

/** A field that takes any text. It offers all of `data` unless the user is typing something else. */
export function Suggest({ data = [], ...input }: Omit<AutocompleteProps, 'data'> & { data?: string[] }) {
  const options = [...new Set(data)];
  return (
    <Autocomplete
      data={options}
      filter={input.value && options.includes(input.value) ? (all) => all.options : undefined}
      rightSection={options.length > 0 && <ComboboxChevron />}
      rightSectionPointerEvents="none"
      {...input}
    />
  );
}

export interface SettingProps extends Pick<AutocompleteProps, 'description' | 'renderOption' | 'className'> {
  values: Values;
  label: string;
  path: Path;
  /** What applies without a value. */
  placeholder?: string;
  suggestions?: string[];
  /** Keeps the key while the field is empty. */
  required?: boolean;
  /** Writes digits as a number, and not as a string. */
  numeric?: boolean;
}

export function Setting({ values, path, suggestions = [], numeric, ...input }: SettingProps) {
  const { source, references = [] } = values;
  // An expression cannot be written until it is complete. It is dropped if the text changes in another way.
  const [unfinished, setUnfinished] = useState<{ text: string; source: string }>();
  const pending = unfinished?.source === source ? unfinished.text : undefined;
  const { text = '', locked } = readSetting(source, path);

  const change = (value: string) => {
    const isNumber = numeric && /^\d{1,9}$/.test(value);
    const written = writeSetting(source, path, isNumber ? Number(value) : value, input.required);
    setUnfinished(written === undefined ? { text: value, source } : undefined);
    if (written !== undefined) values.onChange(written);
  };
  const bound = useUnit(locked ? '' : String(path.at(-1)), input.label, pending ?? text, change);

  // In quotes, a parameter would not be a number.
  const expressions = numeric ? references.map((reference) => reference.replace(' | quote', '')) : references;
  return (
    <Suggest
      {...input}
      {...(suggestions.length === 0 && { rightSection: null })}
      {...bound}
      {...(locked && { placeholder: 'See vcluster.yaml', description: locked, disabled: true })}
      data={[...suggestions, ...expressions]}
      error={pending !== undefined && 'Not applied yet. Complete the expression, or edit the vcluster.yaml.'}
    />
  );
}

interface FlagProps {
  values: Values;
  label: string;
  description?: string;
  path: Path;
  /** What applies without a value. */
  fallback?: boolean;
}

/** Returns the value of a switch, or undefined if it is not known before the template is rendered. */
export function readFlag(source: string, path: Path, fallback = false): boolean | undefined {
  const { text } = readSetting(source, path);
  if (text === '') return fallback;
  if (text === 'true') return true;
  if (text === 'false') return false;
  return undefined;
}

/** A switch. The default is not written. */
export function Flag({ values, path, fallback = false, ...input }: FlagProps) {
  const checked = readFlag(values.source, path, fallback);
  if (checked === undefined) return <Setting {...input} values={values} path={path} />;
  const toggle = () => {
    const written = writeSetting(values.source, path, checked === fallback ? !checked : '');
    if (written !== undefined) values.onChange(written);
  };
  return <Switch {...input} checked={checked} onChange={toggle} />;
}

interface TextsProps {
  values: Values;
  label: string;
  placeholder?: string;
  description?: string;
  suggestions?: string[];
  current: Texts;
  write: (texts: string[]) => string | undefined;
}

/** A list of texts. */
export function TextsField({ values, suggestions = [], current, write, placeholder, ...input }: TextsProps) {
  const [failedAt, setFailedAt] = useState<string>();
  const change = (texts: string[]) => {
    const written = write(texts);
    if (written === undefined) setFailedAt(values.source);
    else values.onChange(written);
  };
  return (
    <TagsInput
      {...input}
      placeholder={current.texts.length === 0 ? placeholder : undefined}
      {...(current.locked && { placeholder: 'See vcluster.yaml', description: current.locked, disabled: true })}
      data={[...new Set(suggestions)]}
      value={current.texts}
      error={failedAt === values.source && UNAPPLIED}
      onChange={change}
    />
  );
}

/** Returns the properties with which an `Autocomplete` offers cron expressions, and explains them. */
export function scheduleSuggestions(...data: string[]) {
  const renderOption = ({ option }: { option: { value: string } }) => (
    <Text>
      {sentence(describeSchedule(option.value) ?? '')} <code>({option.value})</code>
    </Text>
  );
  return { data, renderOption };
}
