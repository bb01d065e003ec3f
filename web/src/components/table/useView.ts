import { useMemo } from 'react';
import { useSearchParams } from '@/lib/navigation';
import { decodeFilter, encodeFilter, type Column, type View } from './model';

export interface ViewControls {
  view: View;
  isFiltered: boolean;
  setSearch: (search: string) => void;
  setFilter: (column: string, values: string[]) => void;
  toggleSort: (column: string) => void;
  clear: () => void;
}

/** Keeps a table's search, filters and order in the URL, as the parameters `q`, each column's ID and `sort`. */
export function useView<T>(columns: Column<T>[], prefix: string, defaultSort: string | undefined): ViewControls {
  const [params, update] = useSearchParams();
  const facets = columns.filter((column) => column.facet).map((column) => column.id);
  const serialized = JSON.stringify({
    search: params[`${prefix}q`] ?? '',
    filters: Object.fromEntries(facets.map((id) => [id, decodeFilter(params[prefix + id])])),
    sort: params[`${prefix}sort`] ?? defaultSort,
  });
  const view = useMemo(() => JSON.parse(serialized) as View, [serialized]);
  return {
    view,
    isFiltered: view.search !== '' || Object.values(view.filters).some((values) => values.length > 0),
    setSearch: (search) => update({ [`${prefix}q`]: search }),
    setFilter: (column, values) => update({ [prefix + column]: encodeFilter(values) }),
    toggleSort: (column) => update({ [`${prefix}sort`]: view.sort === column ? `-${column}` : column }),
    clear: () => update(Object.fromEntries(['q', ...facets].map((id) => [prefix + id, undefined]))),
  };
}
