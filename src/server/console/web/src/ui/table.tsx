import { ArrowDown, ArrowUp, ChevronLeft, ChevronRight } from "lucide-preact";
import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";
import { containsText, formatCount } from "../format";
import { IconButton } from "./button";
import { Empty } from "./feedback";
import { SearchField } from "./fields";

const ROWS_PER_PAGE = 100;
const COLLATOR = new Intl.Collator(undefined, { numeric: true });

export interface Column<Row> {
  /** An empty header marks the column of row actions. */
  header: string;
  cell: (row: Row) => ComponentChildren;
  sort?: (row: Row) => string | number;
  /** The name of the column's order, in a table whose rows are already `sorted`. */
  sortId?: string;
  align?: "right";
  /** Hides the column on tablets. On phones, each row shows all its cells below each other. */
  optional?: boolean;
}

export interface SortOrder {
  header: string;
  descending: boolean;
}

interface TableProps<Row> {
  label: string;
  rows: readonly Row[];
  rowKey: (row: Row) => string | number;
  columns: Column<Row>[];
  empty?: ComponentChildren;
  /** Returns the text that the filter field matches. Without it, there is no filter. */
  search?: (row: Row) => string;
  /** The order of rows that the server has sorted. The headers only request another one. */
  sorted?: { id: string; descending: boolean; onSelect: (id: string) => void };
}

export function sortRows<Row>(
  rows: readonly Row[],
  key?: Column<Row>["sort"],
  descending = false,
): readonly Row[] {
  if (!key) return rows;
  return rows.toSorted((first, second) => {
    const [a, b] = descending ? [key(second), key(first)] : [key(first), key(second)];
    return typeof a === "number" && typeof b === "number"
      ? a - b
      : COLLATOR.compare(`${a}`, `${b}`);
  });
}

/** A column header that cycles through ascending, descending and the original order. */
export function SortHeader({
  header,
  order,
  onChange,
  class: className,
}: {
  header: string;
  order?: SortOrder;
  onChange: (order?: SortOrder) => void;
  class?: string;
}) {
  const active = order?.header === header;
  const descending = active && order.descending;
  return (
    <th class={className} aria-sort={descending ? "descending" : active ? "ascending" : undefined}>
      <button
        type="button"
        onClick={() => onChange(descending ? undefined : { header, descending: active })}
      >
        {header}
        {active && (descending ? <ArrowDown /> : <ArrowUp />)}
      </button>
    </th>
  );
}

function columnClass<Row>({ header, align, optional }: Column<Row>): string {
  return [align, optional && "optional", !header && "actions"].filter(Boolean).join(" ");
}

/** A table that filters, sorts and pages rows which are all in memory. */
export function Table<Row>(props: TableProps<Row>) {
  const { label, rows, rowKey, columns, empty, search, sorted } = props;
  const [filter, setFilter] = useState("");
  const [order, setOrder] = useState<SortOrder | undefined>(undefined);
  const [requestedStart, setStart] = useState(0);
  if (rows.length === 0 && empty) return <div class="table-frame">{empty}</div>;

  const matches = sortRows(
    rows.filter((row) => !search || containsText(search(row), filter)),
    columns.find((column) => column.header === order?.header)?.sort,
    order?.descending,
  );
  const start = requestedStart < matches.length ? requestedStart : 0;
  const end = Math.min(start + ROWS_PER_PAGE, matches.length);
  return (
    <div class="table-frame">
      {search && (
        <div class="table-bar">
          <SearchField
            label={`Filter ${label.toLowerCase()}`}
            value={filter}
            onChange={setFilter}
          />
        </div>
      )}
      <div class="table-scroll" tabIndex={0}>
        <table class="table stacking" aria-label={label}>
          <thead>
            <tr>
              {columns.map((column) =>
                sorted && column.sortId ? (
                  <SortHeader
                    class={columnClass(column)}
                    header={column.header}
                    order={
                      sorted.id === column.sortId ? { ...sorted, header: column.header } : undefined
                    }
                    onChange={() => sorted.onSelect(column.sortId ?? "")}
                  />
                ) : column.sort ? (
                  <SortHeader
                    class={columnClass(column)}
                    header={column.header}
                    order={order}
                    onChange={setOrder}
                  />
                ) : (
                  <th class={columnClass(column)}>
                    {column.header || <span class="sr-only">Actions</span>}
                  </th>
                ),
              )}
            </tr>
          </thead>
          <tbody>
            {matches.slice(start, end).map((row) => (
              <tr key={rowKey(row)}>
                {columns.map((column) => {
                  const content = column.cell(row);
                  return (
                    <td
                      class={columnClass(column)}
                      data-label={column.header}
                      data-blank={content === "–" || undefined}
                    >
                      {content}
                    </td>
                  );
                })}
              </tr>
            ))}
          </tbody>
        </table>
      </div>
      {filter && matches.length === 0 && (
        <Empty title="No matches">Change or clear the filter.</Empty>
      )}
      {matches.length > ROWS_PER_PAGE && (
        <div class="table-footer">
          <span class="grow">
            {formatCount(start + 1)}–{formatCount(end)} of {formatCount(matches.length)}
          </span>
          <IconButton
            icon={ChevronLeft}
            label="Previous page"
            disabled={start === 0}
            onClick={() => setStart(start - ROWS_PER_PAGE)}
          />
          <IconButton
            icon={ChevronRight}
            label="Next page"
            disabled={end === matches.length}
            onClick={() => setStart(end)}
          />
        </div>
      )}
    </div>
  );
}
