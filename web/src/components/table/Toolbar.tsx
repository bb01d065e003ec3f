import { Button, Checkbox, Kbd, Popover, Text, TextInput, VisuallyHidden } from '@mantine/core';
import { useWindowEvent } from '@mantine/hooks';
import { ChevronDown, Search } from 'lucide-react';
import { useRef, useState } from 'react';
import { isPlainKeyPress } from '@/lib/keyboard';
import { facetCounts, type Column } from './model';
import classes from './table.module.css';
import type { ViewControls } from './useView';

/** Most values that a filter lists. The search finds the others. */
const MAX_FACET_VALUES = 200;

interface Props<T> {
  label: string;
  rows: readonly T[];
  columns: Column<T>[];
  controls: ViewControls;
}

/** The search field and the filters of a table. */
export function Filters<T>(props: Props<T>) {
  const { label, columns, controls } = props;
  return (
    <>
      <SearchField label={`Search ${label.toLowerCase()}`} value={controls.view.search} onChange={controls.setSearch} />
      {columns.map((column) => column.facet && <Facet key={column.id} column={column} {...props} />)}
      {controls.isFiltered && (
        <Button variant="subtle" color="gray" onClick={controls.clear}>
          Clear
        </Button>
      )}
    </>
  );
}

/** A search field that `/` focuses, for a value that is kept in the URL. */
export function SearchField({
  label,
  value,
  onChange,
}: {
  label: string;
  value: string;
  onChange: (value: string) => void;
}) {
  const input = useRef<HTMLInputElement>(null);
  // The URL changes asynchronously, which would move the caret and drop keys.
  const [typed, setTyped] = useState<string>();

  useWindowEvent('keydown', (event) => {
    if (event.key !== '/' || !isPlainKeyPress(event)) return;
    event.preventDefault();
    input.current?.focus();
  });

  return (
    <TextInput
      ref={input}
      className={classes.search}
      role="searchbox"
      aria-label={label}
      placeholder="Search"
      leftSection={<Search size={14} />}
      rightSection={
        <Kbd size="xs" aria-hidden>
          /
        </Kbd>
      }
      value={typed ?? value}
      onChange={({ currentTarget }) => {
        setTyped(currentTarget.value);
        onChange(currentTarget.value);
      }}
      onBlur={() => setTyped(undefined)}
      onKeyDown={(event) => event.key === 'Escape' && event.currentTarget.blur()}
    />
  );
}

function Facet<T>(props: Props<T> & { column: Column<T> }) {
  const { column, controls } = props;
  const chosen = controls.view.filters[column.id] ?? [];
  return (
    <Popover position="bottom-start" shadow="md" trapFocus returnFocus>
      <Popover.Target>
        <Button
          variant="default"
          className={classes.facet}
          data-active={chosen.length > 0 || undefined}
          rightSection={<ChevronDown size={13} />}
        >
          <VisuallyHidden>Filter by </VisuallyHidden>
          {column.header}
          {chosen.length > 0 && `: ${chosen.length === 1 ? chosen[0] : chosen.length}`}
        </Button>
      </Popover.Target>
      <Popover.Dropdown className={classes.facetValues}>
        <FacetValues {...props} chosen={chosen} />
      </Popover.Dropdown>
    </Popover>
  );
}

function FacetValues<T>({
  rows,
  columns,
  controls,
  column,
  chosen,
}: Props<T> & { column: Column<T>; chosen: string[] }) {
  const counts = facetCounts(rows, columns, controls.view, column);
  // The URL changes asynchronously, and a checkbox must respond at once.
  const [checked, setChecked] = useState(chosen);

  const toggle = (value: string) => {
    const next = checked.includes(value) ? checked.filter((other) => other !== value) : [...checked, value];
    setChecked(next);
    controls.setFilter(column.id, next);
  };

  return (
    <>
      {counts.slice(0, MAX_FACET_VALUES).map(([value, count]) => (
        <label key={value}>
          <Checkbox size="xs" aria-label={value} checked={checked.includes(value)} onChange={() => toggle(value)} />
          <Text span flex={1} truncate>
            {value}
          </Text>
          <Text span size="xs" c="dimmed">
            {count}
          </Text>
        </label>
      ))}
      {(counts.length === 0 || counts.length > MAX_FACET_VALUES) && (
        <Text c="dimmed" p={6}>
          {counts.length === 0 ? 'No values' : 'Search to see more values'}
        </Text>
      )}
    </>
  );
}
