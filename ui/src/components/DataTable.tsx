// Lists and tables of any length. Only one page of rows is in the document, so their cost does not grow with the data.

import { Fragment, useMemo, useState, type ReactNode } from "react";
import { formatCount } from "../lib/units";
import { NO_MATCH } from "./feedback";
import { IconButton } from "./Icon";

type PagedProps<T> = { items: T[]; size?: number; children: (items: T[], first: number) => ReactNode };

export function Paged<T>({ items, size = 50, children }: PagedProps<T>) {
  const [wanted, setPage] = useState(0);
  if (!items.length) return NO_MATCH;
  const last = Math.ceil(items.length / size) - 1;
  const page = Math.min(wanted, last);
  const [first, end] = [page * size, Math.min(items.length, (page + 1) * size)];
  return (
    <>
      {children(items.slice(first, end), first)}
      {last > 0 && (
        <div className="row pager">
          <span className="dim" aria-live="polite">
            {formatCount(first + 1)}–{formatCount(end)} of {formatCount(items.length)}
          </span>
          <IconButton icon="left" label="Previous page" disabled={page === 0} onClick={() => setPage(page - 1)} />
          <IconButton icon="right" label="Next page" disabled={page === last} onClick={() => setPage(page + 1)} />
        </div>
      )}
    </>
  );
}

export type Column<T> = {
  title: string;
  cell: (row: T) => ReactNode;
  sort?: (row: T) => number | string;
  numeric?: boolean;
  width?: string;
};

/** NaN stands for a value that is not known. */
export function numberColumn<T>(title: string, of: (row: T) => number, format = formatCount): Column<T> {
  return { title, numeric: true, sort: of, cell: (row) => (Number.isNaN(of(row)) ? "–" : format(of(row))) };
}

export const textColumn = <T,>(title: string, of: (row: T) => string): Column<T> => ({ title, sort: of, cell: of });

/** NaN comes last in both directions. */
function sortRows<T>(rows: T[], keyOf: (row: T) => number | string, sign: number): T[] {
  const keyed = rows.map((row) => ({ row, key: keyOf(row) }));
  keyed.sort((a, b) => +Number.isNaN(a.key) - +Number.isNaN(b.key) || sign * (+(a.key > b.key) - +(a.key < b.key)));
  return keyed.map(({ row }) => row);
}

type Props<T> = {
  label: string;
  rows: T[];
  columns: Column<T>[];
  size?: number;
  rowKey?: (row: T) => string;
  /** Shown under a row, across all columns. */
  below?: (row: T) => ReactNode;
};

export function DataTable<T>({ label, rows, columns, size, rowKey, below }: Props<T>) {
  const [order, setOrder] = useState<{ title: string; sign: number }>();
  const sorted = useMemo(() => {
    const keyOf = columns.find((column) => column.title === order?.title)?.sort;
    return keyOf ? sortRows(rows, keyOf, order!.sign) : rows;
  }, [rows, order]);
  const header = ({ title, sort, numeric, width }: Column<T>) => {
    const sign = order?.title === title ? order.sign : 0;
    return (
      <th
        key={title}
        data-numeric={numeric}
        style={{ width }}
        aria-sort={sign ? (sign > 0 ? "ascending" : "descending") : undefined}
      >
        {sort ? <button onClick={() => setOrder({ title, sign: -sign || (numeric ? -1 : 1) })}>{title}</button> : title}
      </th>
    );
  };
  return (
    <Paged items={sorted} size={size}>
      {(shown, first) => (
        <table className={columns.length > 2 ? "table wide" : "table"} aria-label={label}>
          <thead>
            <tr>{columns.map(header)}</tr>
          </thead>
          <tbody>
            {shown.map((row, i) => (
              <Fragment key={rowKey?.(row) ?? first + i}>
                <tr>
                  {columns.map(({ title, cell, numeric }) => (
                    <td key={title} data-title={title} data-numeric={numeric}>
                      <div>{cell(row)}</div>
                    </td>
                  ))}
                </tr>
                {below?.(row) && (
                  <tr className="below">
                    <td colSpan={columns.length}>{below(row)}</td>
                  </tr>
                )}
              </Fragment>
            ))}
          </tbody>
        </table>
      )}
    </Paged>
  );
}
