import type { ReactNode } from 'react';

export interface Column<T> {
  /** Name of the column in the URL. */
  id: string;
  header: string;
  /** The value that is searched, sorted and filtered. Without it, the column is only displayed. */
  value?: (row: T) => string | number | null | undefined;
  /** Renders the cell. Defaults to the value. */
  cell?: (row: T) => ReactNode;
  /** Width in pixels. Columns without one share the remaining space. */
  width?: number;
  /** Adds a filter with the column's distinct values. */
  facet?: boolean;
  /** Excludes the value from the text search, as for timestamps. */
  unsearchable?: boolean;
  /** Hides the column in windows narrower than 1200 pixels. */
  wideOnly?: boolean;
  /** On a phone, moves the column next to the first one, where it is visible without scrolling. */
  essential?: boolean;
  /** Hides the column, but keeps its value for the search and the filter. */
  hidden?: boolean;
  align?: 'right';
}

/** What the user has chosen. `sort` is a column ID, with a leading `-` for descending order. */
export interface View {
  search: string;
  filters: Record<string, string[]>;
  sort?: string;
}

const collator = new Intl.Collator('en', { numeric: true });

function text<T>(column: Column<T>, row: T): string {
  return String(column.value?.(row) ?? '');
}

function matcher<T>(columns: Column<T>[], { search, filters }: View, ignoredFilter?: string): (row: T) => boolean {
  const words = search.toLowerCase().split(/\s+/).filter(Boolean);
  const searched = columns.filter((column) => column.value && !column.unsearchable);
  const filtered = columns.filter(({ id }) => id !== ignoredFilter && filters[id]?.length);
  return (row) => {
    if (!filtered.every((column) => filters[column.id]?.includes(text(column, row)))) return false;
    if (words.length === 0) return true;
    const haystack = searched
      .map((column) => text(column, row))
      .join('\n')
      .toLowerCase();
    return words.every((word) => haystack.includes(word));
  };
}

/** Returns the rows that match the view, in its order. Rows without a value come last in either direction. */
export function visibleRows<T>(rows: readonly T[], columns: Column<T>[], view: View): T[] {
  const matching = rows.filter(matcher(columns, view));
  const value = columns.find(({ id }) => id === view.sort?.replace(/^-/, ''))?.value;
  if (!value) return matching;

  const direction = view.sort?.startsWith('-') ? -1 : 1;
  const keyed = matching.map((row) => ({ row, key: value(row) ?? '' }));
  keyed.sort(({ key: a }, { key: b }) => {
    if (a === '' && b === '') return 0;
    if (a === '') return 1;
    if (b === '') return -1;

    const order = typeof a === 'number' && typeof b === 'number' ? a - b : collator.compare(`${a}`, `${b}`);
    return direction * order;
  });
  return keyed.map(({ row }) => row);
}

/** Counts the rows for each value of a column, among those that match the search and the other filters. */
export function facetCounts<T>(rows: readonly T[], columns: Column<T>[], view: View, column: Column<T>) {
  const counts = new Map((view.filters[column.id] ?? []).map((value) => [value, 0]));
  for (const row of rows.filter(matcher(columns, view, column.id))) {
    const value = text(column, row);
    if (value) counts.set(value, (counts.get(value) ?? 0) + 1);
  }
  return [...counts].sort(([a], [b]) => collator.compare(a, b));
}

/** Encodes the values of a filter for the URL, separated by commas. */
export function encodeFilter(values: string[]): string {
  return values.map((value) => value.replaceAll('%', '%25').replaceAll(',', '%2C')).join(',');
}

export function decodeFilter(encoded: string | undefined): string[] {
  return encoded ? encoded.split(',').map((value) => value.replaceAll('%2C', ',').replaceAll('%25', '%')) : [];
}
