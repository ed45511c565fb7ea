/** A virtual table of objects and folders: only the rows near the viewport are in the DOM. */
import { FileX, Folder, FolderX } from "lucide-preact";
import type { ComponentChildren } from "preact";
import { useEffect, useLayoutEffect, useMemo, useRef, useState } from "preact/hooks";
import { type Entry, isDeleted } from "../../api/listing";
import { formatBytes, formatCount, plural } from "../../format";
import { Badge, Button, Loading, SortHeader, type SortOrder, sortRows, Time } from "../../ui";
import { fileType } from "./file-types";
import { displayName } from "./paths";
import { type Listing, MAX_RELOADED_PAGES } from "./use-listing";
import "./objects.css";

/** Must equal the row height in objects.css. */
const ROW_HEIGHT_PX = 32;
const OVERSCAN_ROWS = 10;

const SORT_KEYS: Record<string, (entry: Entry) => string | number> = {
  Name: (entry) => entry.key,
  Size: (entry) => entry.size,
  Modified: (entry) => entry.modified,
};

interface EntryListProps {
  listing: Listing;
  prefix: string;
  empty: ComponentChildren;
  entryHref: (entry: Entry) => string;
  renderActions: (entry: Entry) => ComponentChildren;
  /** The key whose details are open. */
  activeKey?: string;
  /** Whether the listing is a deep search, whose progress the footer shows. */
  searching?: boolean;
  selection?: { keys: Set<string>; onChange: (keys: Set<string>) => void };
}

/** Returns the range of rows to render in the scroll container that gets `ref`. */
function useVisibleRows(count: number) {
  const ref = useRef<HTMLDivElement>(null);
  const [first, setFirst] = useState(0);
  const [length, setLength] = useState(0);
  useLayoutEffect(() => {
    const element = ref.current!;
    const measure = () => {
      setFirst(Math.floor(element.scrollTop / ROW_HEIGHT_PX));
      setLength(Math.ceil(element.clientHeight / ROW_HEIGHT_PX));
    };
    const observer = new ResizeObserver(measure);
    observer.observe(element);
    element.onscroll = measure;
    measure();
    return () => observer.disconnect();
  }, []);
  const end = Math.min(count, first + length + OVERSCAN_ROWS);
  return { ref, start: Math.max(0, Math.min(first, end) - OVERSCAN_ROWS), end };
}

export function EntryList({ listing, prefix, selection, ...props }: EntryListProps) {
  const [order, setOrder] = useState<SortOrder | undefined>(undefined);
  const rows = useMemo(
    () => sortRows(listing.entries, order && SORT_KEYS[order.header], order?.descending),
    [listing.entries, order],
  );
  const { ref, start, end } = useVisibleRows(rows.length);
  // A key, because further pages can add folders above it.
  const lastToggled = useRef("");
  const folderCount = useMemo(() => rows.filter(({ kind }) => kind === "folder").length, [rows]);
  useEffect(() => {
    if (end === rows.length) listing.loadMore();
  }, [end, listing.entries]);

  const [isFindingFolders, setFindingFolders] = useState(false);
  const findFolders = async () => {
    setFindingFolders(true);
    await listing.loadMore(MAX_RELOADED_PAGES - 1);
    setFindingFolders(false);
    ref.current?.scrollTo(0, 0);
  };

  const select = (entries: readonly Entry[], selected: boolean) => {
    const keys = new Set(selection?.keys);
    for (const { key } of entries) {
      if (selected) keys.add(key);
      else keys.delete(key);
    }
    selection?.onChange(keys);
  };
  const renderRow = (entry: Entry, index: number) => {
    const name = displayName(entry.key, prefix);
    const selected = selection?.keys.has(entry.key);
    const folder = entry.deleted ? FolderX : Folder;
    const Icon = { folder, deleteMarker: FileX, object: fileType(entry.key).icon }[entry.kind];
    const toggle = ({ shiftKey }: MouseEvent) => {
      const anchor = shiftKey
        ? Math.max(
            0,
            rows.findIndex(({ key }) => key === lastToggled.current),
          )
        : index;
      select(rows.slice(Math.min(anchor, index), Math.max(anchor, index) + 1), !selected);
      lastToggled.current = entry.key;
    };
    return (
      <tr
        key={entry.key}
        aria-rowindex={index + 2}
        class={selected || entry.key === props.activeKey ? "selected" : ""}
      >
        {selection && (
          <td class="entry-select">
            <input
              type="checkbox"
              aria-label={`Select ${name}`}
              checked={selected}
              onClick={toggle}
            />
          </td>
        )}
        <td>
          <a
            class="icon-label entry-name"
            data-kind={isDeleted(entry) ? "deleted" : entry.kind}
            href={props.entryHref(entry)}
            title={name}
          >
            <Icon />
            <span class="truncate">{name}</span>
            {isDeleted(entry) && <Badge>Deleted</Badge>}
          </a>
        </td>
        <td class="entry-size right muted">{entry.kind === "object" && formatBytes(entry.size)}</td>
        <td class="entry-modified right muted">
          <Time value={entry.modified} />
        </td>
        <td class="actions">{props.renderActions(entry)}</td>
      </tr>
    );
  };

  const allSelected = rows.every(({ key }) => selection?.keys.has(key));
  const sorting = { order, onChange: setOrder };
  return (
    <>
      <div ref={ref} class="table-scroll entry-list">
        {rows.length === 0 ? (
          listing.truncated ? (
            !listing.error && <Loading />
          ) : (
            props.empty
          )
        ) : (
          <table
            class="table"
            aria-label="Objects"
            aria-rowcount={listing.truncated ? -1 : rows.length + 1}
          >
            <thead>
              <tr aria-rowindex={1}>
                {selection && (
                  <th class="entry-select">
                    <input
                      type="checkbox"
                      aria-label="Select all loaded items"
                      checked={allSelected}
                      onClick={() => select(rows, !allSelected)}
                    />
                  </th>
                )}
                <SortHeader header="Name" {...sorting} />
                <SortHeader header="Size" class="entry-size right" {...sorting} />
                <SortHeader header="Modified" class="entry-modified right" {...sorting} />
                <th class="actions">
                  <span class="sr-only">Actions</span>
                </th>
              </tr>
            </thead>
            <tbody onKeyDown={moveRowFocus}>
              <Spacer rows={start} />
              {rows.slice(start, end).map((entry, offset) => renderRow(entry, start + offset))}
              <Spacer rows={rows.length - end} />
            </tbody>
          </table>
        )}
      </div>
      <div class="table-footer">
        <span class="grow">
          {listing.truncated
            ? `First ${formatCount(rows.length)} items. Scroll for more${props.searching ? "" : " objects and folders"}.`
            : plural(rows.length, "item")}
        </span>
        {!order && listing.pageCount > 1 && folderCount > 0 && folderCount < rows.length && (
          <span>{plural(folderCount, "folder")} at the top</span>
        )}
        {listing.truncated && !props.searching && (
          <Button variant="ghost" icon={Folder} busy={isFindingFolders} onClick={findFolders}>
            Find more folders
          </Button>
        )}
        {props.searching && <span>Searched {plural(listing.scanned, "key")}</span>}
        {order && listing.truncated && <strong>Only the loaded items are sorted.</strong>}
      </div>
    </>
  );
}

function Spacer({ rows }: { rows: number }) {
  return <tr aria-hidden="true" style={{ height: `${rows * ROW_HEIGHT_PX}px` }} />;
}

/** Moves the focus to the same column of the next or previous row. */
function moveRowFocus(event: KeyboardEvent): void {
  const cell = (event.target as Element).closest("td");
  const row = cell?.parentElement;
  const next = { ArrowDown: row?.nextElementSibling, ArrowUp: row?.previousElementSibling }[
    event.key
  ];
  if (!cell || !next) return;
  event.preventDefault();
  next.children[cell.cellIndex]?.querySelector<HTMLElement>("a, input, button")?.focus();
}
