// A table. On a phone, each row becomes a block of labelled values.

import type { ComponentChildren } from "preact";
import { Empty } from "./feedback";

interface TableProps<T> {
  label: string;
  rows: T[];
  /** Cell renderers by column heading. */
  columns: Record<string, (row: T) => ComponentChildren>;
  /** Keeps a row's focus and open dialogs with it when the list changes. */
  rowKey?: (row: T) => string | undefined;
  empty?: ComponentChildren;
}

export function Table<T>({ label, rows, columns, rowKey, empty }: TableProps<T>) {
  if (rows.length === 0) return empty ? <Empty>{empty}</Empty> : null;
  const cells = Object.entries(columns);
  return (
    // biome-ignore lint/a11y/noNoninteractiveTabindex: a scrolling region needs keyboard focus
    <section class="table" aria-label={label} tabIndex={0}>
      <table>
        <thead>
          <tr>
            {cells.map(([heading]) => (
              <th key={heading} scope="col">
                {heading}
              </th>
            ))}
          </tr>
        </thead>
        <tbody>
          {rows.map((row, index) => (
            <tr key={rowKey?.(row) ?? index}>
              {cells.map(([heading, render]) => (
                <td key={heading} data-heading={heading}>
                  {render(row)}
                </td>
              ))}
            </tr>
          ))}
        </tbody>
      </table>
    </section>
  );
}
