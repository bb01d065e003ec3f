/**
 * The `Table` format of lists and watches. The API server computes the cells, so every kind has the columns that
 * kubectl shows, and the contents of Secrets and ConfigMaps stay in the cluster.
 */

import { isObject } from '@/lib/json';
import type { KubeObject } from './resources';

/** Media types to request. An aggregated API server that has no tables returns the objects. */
export const TABLE_TYPE = 'application/json;as=Table;v=v1;g=meta.k8s.io,application/json';

/** An object's metadata with its row. The server chose the shape of `columns` and `cells`. */
export interface TableRow extends KubeObject {
  columns?: unknown;
  cells?: unknown;
  /** Time of arrival in milliseconds, to which the ages in the cells refer. */
  received?: number;
}

/** Converts the tables of one collection to objects. Only the first event of a watch has the columns. */
export class TableReader {
  private columns: unknown;

  /** Returns the rows of a document, or undefined if it is not a table. */
  read(document: unknown): unknown[] | undefined {
    if (!isObject(document) || document.kind !== 'Table') return undefined;
    const { columnDefinitions, rows } = document;
    if (Array.isArray(columnDefinitions) && columnDefinitions.length > 0) this.columns = columnDefinitions;
    return (Array.isArray(rows) ? rows : []).filter(isObject).map(({ object, cells }) => {
      const { name, namespace, creationTimestamp, resourceVersion } = Object(Object(object).metadata);
      const metadata = { name, namespace, creationTimestamp, resourceVersion };
      return { metadata, columns: this.columns, cells, received: Date.now() };
    });
  }
}
