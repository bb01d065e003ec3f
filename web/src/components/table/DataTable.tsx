import { Button, Text } from '@mantine/core';
import { SearchX } from 'lucide-react';
import { useMemo, useState, type ReactNode } from 'react';
import type { ListState } from '@/api/collection';
import { EmptyState, ErrorState, Loading } from '../states';
import { visibleRows, type Column } from './model';
import { Rows, type RowOptions } from './Rows';
import classes from './table.module.css';
import { Filters } from './Toolbar';
import { useView } from './useView';

export type { Column } from './model';

export interface DataTableProps<T> extends RowOptions<T> {
  /** The result of `useList`, or `{ items }` for other rows. */
  list: Pick<ListState<T>, 'items'> & { loading?: boolean; error?: unknown };
  /** Define them outside the component, or memoize them, because the rows are sorted again when they change. */
  columns: Column<T>[];
  /** Column ID, with a leading `-` for descending order. Without it, the rows keep their order. */
  defaultSort?: string;
  /** Shown if there are no rows at all. It should name the next step. */
  empty: ReactNode;
  /** Adds checkboxes, and renders the buttons for the selected rows. */
  bulkActions?: (rows: T[], clearSelection: () => void) => ReactNode;
  /** Controls at the end of the toolbar. */
  toolbar?: ReactNode;
  /** Leaves out the border and the toolbar, for a short table inside a `Card`. */
  bare?: boolean;
  /** Prefix of the URL parameters, if a page has several tables. */
  urlPrefix?: string;
}

/** A table with search, filters, sorting and selection. It renders only the rows that are in view. */
export function DataTable<T>(props: DataTableProps<T>) {
  const { label, list, columns, rowKey, bulkActions, bare } = props;
  const controls = useView(columns, props.urlPrefix ?? '', props.defaultSort);
  const rows = useMemo(() => visibleRows(list.items, columns, controls.view), [list.items, columns, controls.view]);

  const [keys, setKeys] = useState<ReadonlySet<string>>(new Set());
  // An action never applies to a row that the user cannot see.
  const selected = keys.size > 0 ? rows.filter((row) => keys.has(rowKey(row))) : [];
  const clearSelection = () => setKeys(new Set());

  let body: ReactNode;
  if (list.loading) body = <Loading />;
  else if (list.error) body = <ErrorState error={list.error} />;
  else if (list.items.length === 0) body = props.empty;
  else if (rows.length === 0) body = <NoMatches onClear={controls.clear} />;
  else body = <Rows {...props} rows={rows} controls={controls} selection={bulkActions && { keys, setKeys }} />;

  if (bare) return <div className={classes.bare}>{body}</div>;

  const total = list.items.length.toLocaleString('en');
  return (
    <div className={classes.frame}>
      <div className={classes.toolbar} data-selection={selected.length > 0 || undefined}>
        {selected.length > 0 ? (
          <>
            <Text fw={500} px={6} role="status">
              {selected.length.toLocaleString('en')} selected
            </Text>
            {bulkActions?.(selected, clearSelection)}
            <Button variant="subtle" color="gray" ml="auto" onClick={clearSelection}>
              Clear selection
            </Button>
          </>
        ) : (
          <>
            <Filters label={label} rows={list.items} columns={columns} controls={controls} />
            <Text className={classes.total}>
              {list.items.length > 0 &&
                (controls.isFiltered ? `${rows.length.toLocaleString('en')} of ${total}` : `${total} total`)}
            </Text>
            {props.toolbar}
          </>
        )}
      </div>
      {body}
    </div>
  );
}

function NoMatches({ onClear }: { onClear: () => void }) {
  const action = (
    <Button variant="default" onClick={onClear}>
      Clear search and filters
    </Button>
  );
  return <EmptyState icon={SearchX} title="Nothing matches" action={action} />;
}
