import { Button, Select, Text, TextInput } from '@mantine/core';
import { useMemo, useState } from 'react';
import { SearchField } from '@/components/table/Toolbar';
import { useSearchParams } from '@/lib/navigation';
import classes from './audit.module.css';
import { formatTime, projectOf, resourceOf, RESULTS, userOf, type AuditEvent } from './event';
import { NO_FILTER, rangeEnd, type Filter } from './filter';

/** Most options that a filter renders at once. Typing finds the others. */
const MAX_OPTIONS = 100;
const VERBS = 'create update patch delete get list watch login deliver sleep wake move upgrade share transfer'.split(
  ' ',
);
const RANGES = new Map([
  ['15m', '15 minutes'],
  ['1h', '1 hour'],
  ['12h', '12 hours'],
  ['1d', '1 day'],
  ['7d', '7 days'],
  ['30d', '30 days'],
]);

const clearButtonProps = (label: string) => ({ 'aria-label': `Clear ${label.toLowerCase()}` });

/** The search field and the filters. `events` supply the suggested values. A project's page has no project filter. */
export function AuditFilters({
  filter,
  events,
  inProject,
}: {
  filter: Filter;
  events: AuditEvent[];
  inProject: boolean;
}) {
  const [, update] = useSearchParams();
  const seen = useMemo(
    () => ({ users: events.map(userOf), resources: events.map(resourceOf), projects: events.map(projectOf) }),
    [events],
  );

  const bind = (name: keyof Filter) => ({
    value: filter[name],
    onChange: (value: string) => update({ [name]: value }),
  });

  // A range from the URL is offered too, even if it is not one of the usual ones.
  const ranges = new Map([...(filter.since ? [[filter.since, filter.since] as const] : []), ...RANGES]);

  return (
    <div className={classes.toolbar}>
      <SearchField label="Search audit events" {...bind('q')} />
      <Choice label="User" options={seen.users} free {...bind('user')} />
      <Choice label="Verb" options={VERBS} free {...bind('verb')} />
      <Choice label="Resource" options={seen.resources} free {...bind('resource')} />
      {!inProject && <Choice label="Project" options={seen.projects} free {...bind('project')} />}
      <Choice label="Result" options={RESULTS} {...bind('result')} />
      <Select
        className={classes.filter}
        aria-label="Time range"
        placeholder="Any time"
        clearable
        clearButtonProps={clearButtonProps('Time range')}
        data={[...ranges].map(([value, label]) => ({ value, label }))}
        value={filter.since || null}
        onChange={(since) => update({ since: since ?? '' })}
      />
      <Until end={rangeEnd(filter)} onChange={(until) => update({ until })} />
      {Object.values(filter).some(Boolean) && (
        <Button variant="subtle" color="gray" onClick={() => update({ ...NO_FILTER })}>
          Clear
        </Button>
      )}
    </div>
  );
}

function Until({ end, onChange }: { end?: number; onChange: (until: string) => void }) {
  // The URL changes asynchronously, which would reset the part of the time that is being typed.
  const [typed, setTyped] = useState<string>();
  return (
    <TextInput
      type="datetime-local"
      aria-label="Until"
      leftSection={
        <Text size="xs" c="dimmed">
          Until
        </Text>
      }
      leftSectionWidth={44}
      styles={{ input: { color: end === undefined ? 'var(--text-muted)' : undefined } }}
      max="9999-12-31T23:59"
      value={typed ?? (end === undefined ? '' : formatTime(end).replace(' ', 'T').slice(0, 16))}
      onBlur={() => setTyped(undefined)}
      onChange={({ currentTarget: { value } }) => {
        setTyped(value);
        onChange(value && new Date(value).toISOString());
      }}
    />
  );
}

interface ChoiceProps {
  label: string;
  options: readonly string[];
  /** If true, the user can also type a value that is not among the options. */
  free?: boolean;
  value: string;
  onChange: (value: string) => void;
}

function Choice({ label, options, free, value, onChange }: ChoiceProps) {
  const [search, setSearch] = useState('');
  const known = useMemo(() => [...new Set(options)].sort(), [options]);
  return (
    <Select
      className={classes.filter}
      aria-label={label}
      placeholder={label}
      searchable
      selectFirstOptionOnChange
      clearable
      clearButtonProps={clearButtonProps(label)}
      limit={MAX_OPTIONS}
      comboboxProps={{ width: 280, position: 'bottom-start' }}
      data={[...new Set([...known, value, free ? search.trim() : ''])].filter(Boolean)}
      value={value || null}
      onSearchChange={setSearch}
      onChange={(next) => onChange(next ?? '')}
    />
  );
}
