import { Text, TextInput, type TextInputProps } from '@mantine/core';
import { useState } from 'react';
import classes from './projects.module.css';
import { isBytes } from './quotas';

const UNITS = ['Mi', 'Gi', 'Ti'];
const NUMBER = /^[\d.]+$/;

/**
 * Returns the properties of a text field for a Kubernetes quantity of `resource`. Sizes get a selector for their unit,
 * because a bare number would be bytes. Any other text, such as `64G` or an expression, is passed on as it is.
 */
export function useUnit(resource: string, label: string, value: string, onChange: (quantity: string) => void) {
  const [chosen, setChosen] = useState('Gi');

  if (/(^|\.)cpu$/.test(resource) && (value === '' || NUMBER.test(value))) {
    const cores = (
      <Text size="xs" c="dimmed">
        cores
      </Text>
    );
    return { value, onChange, rightSection: cores, rightSectionWidth: 48, rightSectionPointerEvents: 'none' as const };
  }
  if (!isBytes(resource)) return { value, onChange };

  const [, number, suffix = ''] = /^([\d.]+)([MGT]i)?$/.exec(value) ?? [];
  const unit = number ? suffix : chosen;
  const choose = (next: string) => {
    setChosen(next);
    if (number) onChange(number + next);
  };

  const selector = (number || value === '') && (
    <select
      className={classes.unit}
      aria-label={`Unit of ${label}`}
      value={unit}
      onChange={({ currentTarget }) => choose(currentTarget.value)}
    >
      {[...new Set([unit, ...UNITS])].map((option) => (
        <option key={option} value={option}>
          {option ? `${option}B` : 'bytes'}
        </option>
      ))}
    </select>
  );

  return {
    value: number ?? value,
    onChange: (typed: string) => {
      setChosen(unit || 'Gi');
      onChange(NUMBER.test(typed) ? typed + unit : typed);
    },
    rightSection: selector || undefined,
    rightSectionWidth: 64,
    rightSectionPointerEvents: 'all' as const,
  };
}

interface Props extends Omit<TextInputProps, 'value' | 'onChange'> {
  resource: string;
  'aria-label': string;
  value: string;
  onChange: (quantity: string) => void;
}

/** A field for a quantity of `resource`, with its unit. */
export function AmountInput({ resource, value, onChange, ...input }: Props) {
  const bound = useUnit(resource, input['aria-label'], value, onChange);
  return <TextInput {...input} {...bound} onChange={({ currentTarget }) => bound.onChange(currentTarget.value)} />;
}
