import { CalendarClock, FileX, RefreshCw, X } from "lucide-preact";
import { useLayoutEffect, useRef, useState } from "preact/hooks";
import type { FolderRef } from "../../api/objects";
import { formatDate, parseShownTime } from "../../format";
import { navigate, type QueryParameters, route } from "../../router";
import { may } from "../../session";
import {
  Button,
  Checkbox,
  FormDialog,
  IconButton,
  openDialog,
  refreshQueries,
  SearchField,
  TextField,
} from "../../ui";
import { wasNeverVersioned } from "../bucket/badges";
import { viewHref } from "./paths";

const SEARCH_DEBOUNCE_MS = 200;

function changeView(changes: QueryParameters): void {
  // The details panel, with its forms, stays unless its key changes.
  navigate(viewHref(changes), { replace: true, isGuarded: "key" in changes });
}

/** The controls that select which entries of a folder are listed. */
export function ViewBar({ folder }: { folder: FolderRef }) {
  const hasHistory = may("s3:ListBucketVersions", folder) && !wasNeverVersioned(folder.bucket);
  const { search = "", deep, deleted, asOf } = route.value.query;
  const [text, setText] = useState(search);
  const submitted = useRef(search);
  useLayoutEffect(() => {
    if (search !== submitted.current) setText((submitted.current = search));
  }, [search]);
  useLayoutEffect(() => {
    if (text === submitted.current) return;
    const timer = setTimeout(() => {
      submitted.current = text;
      changeView({ search: text || undefined });
    }, SEARCH_DEBOUNCE_MS);
    return () => clearTimeout(timer);
  }, [text]);

  return (
    <div class="table-bar view-bar">
      <SearchField
        label={deep ? "Search all subfolders" : "Search by prefix"}
        value={text}
        onChange={setText}
      />
      <Checkbox
        label="Deep search"
        checked={Boolean(deep)}
        onChange={(on) => changeView({ deep: on ? 1 : undefined })}
      />
      <div>
        <Button
          variant="ghost"
          icon={FileX}
          hidden={!hasHistory && !deleted}
          aria-pressed={Boolean(deleted)}
          onClick={() => changeView({ deleted: deleted ? undefined : 1 })}
        >
          Show deleted
        </Button>
        {asOf ? (
          <Button
            variant="ghost"
            icon={X}
            aria-pressed
            onClick={() => changeView({ asOf: undefined })}
          >
            As of {formatDate(asOf)}
          </Button>
        ) : (
          <IconButton
            icon={CalendarClock}
            hidden={!hasHistory}
            label="View as of a date"
            onClick={() => openDialog(<AsOfDialog />)}
          />
        )}
        <IconButton icon={RefreshCw} label="Refresh" onClick={refreshQueries} />
      </div>
    </div>
  );
}

function AsOfDialog() {
  const [time, setTime] = useState("");
  return (
    <FormDialog
      title="View as of a date"
      submitLabel="View"
      onSubmit={() =>
        changeView({
          asOf: new Date(parseShownTime(time)).toISOString(),
          key: undefined,
          version: undefined,
        })
      }
    >
      <TextField
        label="Local date and time"
        type="datetime-local"
        step={1}
        required
        value={time}
        onChange={setTime}
        hint="Lists the versions that were current at the end of that second. Subfolders are always listed."
      />
    </FormDialog>
  );
}
