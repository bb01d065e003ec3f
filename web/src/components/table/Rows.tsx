import { Checkbox, VisuallyHidden } from '@mantine/core';
import { useMediaQuery, useWindowEvent } from '@mantine/hooks';
import { useVirtualizer } from '@tanstack/react-virtual';
import { ArrowDown, ArrowUp } from 'lucide-react';
import {
  memo,
  useLayoutEffect,
  useMemo,
  useRef,
  useState,
  type MouseEvent,
  type ReactNode,
  type RefObject,
} from 'react';
import { isPlainKeyPress } from '@/lib/keyboard';
import { useGo } from '@/lib/navigation';
import { MoreMenu } from '../actions';
import { None } from '../Age';
import { PlainLink } from '../AppLink';
import type { Column } from './model';
import classes from './table.module.css';
import type { ViewControls } from './useView';

/** Height of every row, in pixels. It must match the style sheet. */
const ROW_HEIGHT = 36;
/** Least width of a column that has no fixed width. Below that, the table scrolls sideways. */
const MIN_COLUMN_WIDTH = 90;
/** The same on a phone, where most tables scroll anyway. */
const MIN_PHONE_COLUMN_WIDTH = 150;

export interface RowOptions<T> {
  /** Accessible name of the table: what the rows are, in the plural. */
  label: string;
  rowKey: (row: T) => string;
  /** Path that a click on the row opens. The first column becomes a link. */
  rowLink?: (row: T) => string;
  /** Alternative to `rowLink`, for rows that open a drawer. The first column becomes a button. */
  onRowClick?: (row: T) => void;
  /** Renders the items of the row's menu. */
  rowMenu?: (row: T) => ReactNode;
  /** Height in pixels at which the table scrolls. By default, it extends to the bottom of the window. */
  maxHeight?: number;
}

interface Selection {
  keys: ReadonlySet<string>;
  setKeys: (keys: ReadonlySet<string>) => void;
}

interface Props<T> extends RowOptions<T> {
  rows: T[];
  columns: Column<T>[];
  controls: ViewControls;
  selection?: Selection;
}

/** Returns a CSS height that reaches from the element to the bottom of the window. */
function useRemainingHeight(element: RefObject<HTMLElement | null>): string {
  const [top, setTop] = useState(0);
  useLayoutEffect(() => {
    const measure = () => setTop(Math.round((element.current?.getBoundingClientRect().top ?? 0) + scrollY));
    const observer = new ResizeObserver(measure);
    observer.observe(document.body);
    measure();
    return () => observer.disconnect();
  }, [element]);
  return `max(400px, 100dvh - ${top + 26}px)`;
}

export function Rows<T>(props: Props<T>) {
  const { label, rows, rowKey, rowMenu, selection } = props;
  const isWide = useMediaQuery('(min-width: 1200px)', true, { getInitialValueInEffect: false });
  const isPhone = useMediaQuery('(width < 600px)', false, { getInitialValueInEffect: false });
  const columns = useMemo(() => {
    const shown = props.columns.filter((column) => !column.hidden && (isWide || !column.wideOnly));
    const rank = (column: Column<T>) => (column === shown[0] || column.essential ? 0 : 1);
    return isPhone ? shown.toSorted((a, b) => rank(a) - rank(b)) : shown;
  }, [props.columns, isWide, isPhone]);

  const scroller = useRef<HTMLDivElement>(null);
  const remainingHeight = useRemainingHeight(scroller);
  const virtualizer = useVirtualizer({
    count: rows.length,
    getScrollElement: () => scroller.current,
    estimateSize: () => ROW_HEIGHT,
    overscan: 12,
  });
  useRowKeys(scroller);

  const items = virtualizer.getVirtualItems();
  const before = items[0]?.start ?? 0;
  const after = virtualizer.getTotalSize() - (items.at(-1)?.end ?? 0);

  const flexibleWidth = isPhone ? MIN_PHONE_COLUMN_WIDTH : MIN_COLUMN_WIDTH;
  const minWidth = columns.reduce((sum, column) => sum + (column.width ?? flexibleWidth), rowMenu ? 80 : 36);

  return (
    <div ref={scroller} className={classes.scroller} style={{ maxHeight: props.maxHeight ?? remainingHeight }}>
      <table className={classes.table} style={{ minWidth }} aria-label={label} aria-rowcount={rows.length + 1}>
        <Header {...props} columns={columns} />
        <tbody>
          {before > 0 && <tr aria-hidden style={{ height: before }} />}
          {items.map(({ index }) => {
            const row = rows[index] as T;
            const key = rowKey(row);
            return (
              <Row
                key={key}
                table={props}
                columns={columns}
                row={row}
                index={index}
                selected={selection?.keys.has(key)}
              />
            );
          })}
          {after > 0 && <tr aria-hidden style={{ height: after }} />}
        </tbody>
      </table>
    </div>
  );
}

/** Moves the focus between rows with `j` and `k`, and selects the focused row with `x`. */
function useRowKeys(scroller: RefObject<HTMLElement | null>): void {
  useWindowEvent('keydown', (event) => {
    if (!['j', 'k', 'x'].includes(event.key) || !isPlainKeyPress(event) || !scroller.current) return;
    const focused = document.activeElement?.closest('tr[data-row]');
    if (focused && !scroller.current.contains(focused)) return;
    event.preventDefault();
    if (event.key === 'x') return focused?.querySelector<HTMLElement>('input[type=checkbox]')?.click();
    const sibling = event.key === 'j' ? focused?.nextElementSibling : focused?.previousElementSibling;
    const next = focused ? sibling : scroller.current.querySelector('tr[data-row]');
    next?.querySelector<HTMLElement>('[data-primary]')?.focus();
  });
}

/** Returns the direction in which the table is sorted by the column `id`, if it is. */
function sortOrder(sort: string | undefined, id: string): 'ascending' | 'descending' | undefined {
  if (sort === id) return 'ascending';
  if (sort === `-${id}`) return 'descending';
  return undefined;
}

function Header<T>({ rows, columns, controls, selection, rowKey, rowMenu }: Props<T>) {
  const count = selection?.keys.size ? rows.filter((row) => selection.keys.has(rowKey(row))).length : 0;
  const { sort } = controls.view;
  return (
    <thead>
      <tr aria-rowindex={1}>
        {selection && (
          <th className={classes.checkbox}>
            <Checkbox
              size="xs"
              aria-label="Select all"
              checked={count === rows.length}
              indeterminate={count > 0 && count < rows.length}
              onChange={() => selection.setKeys(new Set(count > 0 ? [] : rows.map(rowKey)))}
            />
          </th>
        )}
        {columns.map(({ id, header, value, width, align }) => {
          const order = sortOrder(sort, id);
          const Arrow = order === 'ascending' ? ArrowUp : ArrowDown;
          return (
            <th key={id} style={{ width, textAlign: align }} aria-sort={order}>
              {value ? (
                <button type="button" onClick={() => controls.toggleSort(id)}>
                  {header}
                  {order && <Arrow size={12} aria-hidden />}
                </button>
              ) : (
                header
              )}
            </th>
          );
        })}
        {rowMenu && (
          <th className={classes.menu}>
            <VisuallyHidden>Actions</VisuallyHidden>
          </th>
        )}
      </tr>
    </thead>
  );
}

interface RowProps<T> {
  table: Props<T>;
  columns: Column<T>[];
  row: T;
  index: number;
  selected?: boolean;
}

// While the table scrolls, `table` does not change, so only the rows that come into view are rendered.
const Row = memo(UnmemoizedRow) as typeof UnmemoizedRow;

function UnmemoizedRow<T>({ table, columns, row, index, selected }: RowProps<T>) {
  const { rowKey, rowLink, onRowClick, rowMenu, selection } = table;
  const go = useGo();
  const name = String(columns[0]?.value?.(row) ?? rowKey(row));

  const open = rowLink ? () => go(rowLink(row)) : onRowClick && (() => onRowClick(row));
  const onClick = ({ target, currentTarget }: MouseEvent) => {
    // Clicks in a menu bubble up through its portal.
    const onRow = target instanceof Element && currentTarget.contains(target);
    if (onRow && !target.closest('a, button, input, [data-control]') && getSelection()?.isCollapsed) open?.();
  };

  const toggle = () => {
    const keys = new Set(selection?.keys);
    const key = rowKey(row);
    if (keys.has(key)) keys.delete(key);
    else keys.add(key);
    selection?.setKeys(keys);
  };

  const primary = (content: ReactNode) => {
    if (rowLink) {
      return (
        <PlainLink to={rowLink(row)} data-primary>
          {content}
        </PlainLink>
      );
    }
    if (!open) return content;
    return (
      <button type="button" data-primary onClick={open}>
        {content}
      </button>
    );
  };

  return (
    <tr
      data-row
      data-opens={open ? true : undefined}
      data-selected={selected || undefined}
      aria-rowindex={index + 2}
      onClick={onClick}
    >
      {selection && (
        <td className={classes.checkbox} data-control>
          <Checkbox size="xs" aria-label={`Select ${name}`} checked={selected} onChange={toggle} />
        </td>
      )}
      {columns.map((column, position) => {
        const value = column.cell ? column.cell(row) : column.value?.(row);
        const content = value === 0 || value ? value : <None />;
        return (
          <td key={column.id} style={{ textAlign: column.align }} title={typeof value === 'string' ? value : undefined}>
            {position === 0 ? primary(content) : content}
          </td>
        );
      })}
      {rowMenu && (
        <td className={classes.menu} data-control>
          <MoreMenu label={`Actions for ${name}`}>{rowMenu(row)}</MoreMenu>
        </td>
      )}
    </tr>
  );
}
