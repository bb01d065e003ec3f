import { Select } from '@mantine/core';
import { exactDuration } from './sleep';

interface DurationSelectProps {
  label: string;
  description?: string;
  /** The choices, in seconds. */
  choices: number[];
  /** Seconds as text, or the empty string for never. */
  value: string;
  onChange: (value: string) => void;
  error?: string;
  disabled?: boolean;
}

const NEVER = 'never';

/** A choice of durations, which also offers the current value if that was set in another way. */
export function DurationSelect({ choices, value, onChange, ...input }: DurationSelectProps) {
  const values = [...new Set([...choices.map(String), value])].filter((text) => text && text !== NEVER);
  const data = values
    .sort((a, b) => Number(a) - Number(b))
    .map((text) => ({ value: text, label: /^\d+$/.test(text) ? exactDuration(Number(text)) : text }));
  return (
    <Select
      {...input}
      data={[{ value: NEVER, label: 'Never' }, ...data]}
      value={value || NEVER}
      onChange={(next) => onChange(next === NEVER ? '' : (next ?? ''))}
    />
  );
}
