import { Select } from '@mantine/core';
import { versionChoices, versionsOf, type Versioned } from './versions';

interface VersionSelectProps {
  source: Versioned;
  /** A version or a pattern. Without one, the latest version is followed. */
  value: string | undefined;
  error?: string;
  onChange: (version: string) => void;
}

/** The choice among the versions of a template or an app, if it has any. */
export function VersionSelect({ source, value, error, onChange }: VersionSelectProps) {
  if (versionsOf(source).length === 0 && !error) return null;
  const choices = versionChoices(source);
  const current = value || 'x.x.x';
  const isOffered = choices.some(({ items }) => items.some((item) => item.value === current));
  return (
    <Select
      label="Version"
      data={isOffered ? choices : [current, ...choices]}
      value={current}
      error={error}
      onChange={(version) => version && onChange(version)}
    />
  );
}
