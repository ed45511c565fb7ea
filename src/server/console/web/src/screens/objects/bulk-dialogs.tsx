/** Restore, undelete, delete, copy, move and rename. This module loads on demand. */
import { useState } from "preact/hooks";
import { buildRequests, type Selection } from "../../api/bulk";
import { command, formatDate, formatTimeField, parseShownTime } from "../../format";
import { route } from "../../router";
import { Checkbox, TextField } from "../../ui";
import { PreviewDialog } from "../bulk/preview-dialog";
import { cliPath, describeSelection } from "./paths";

export { CopyDialog, RenameDialog } from "./copy-dialogs";
export { DeleteDialog } from "./delete-dialog";

/** Returns a time in Unix ms, which is NaN while it is unset, and the properties of its field. */
function useTimeField(parse: (text: string) => number, initial = "") {
  const [state, setState] = useState({
    time: Date.parse(initial),
    value: formatTimeField(initial),
  });
  const onChange = (value: string) => setState({ value, time: parse(value) });
  return [state.time, { type: "datetime-local", step: 1, value: state.value, onChange }] as const;
}

function undoCommands({ bucket, entries }: Selection, ...flags: (string | false)[]): string {
  return entries.map(({ key }) => command("undo", ...flags, cliPath(bucket, key))).join("\n");
}

export function RestoreDialog({
  time = route.value.query.asOf,
  ...selection
}: Selection & { time?: string }) {
  const [timeMs, field] = useTimeField(parseShownTime, time);
  const [keepNew, setKeepNew] = useState(false);
  const flag = timeMs >= 0 && `--to=${new Date(timeMs).toISOString()}`;
  return (
    <PreviewDialog
      title={`Restore ${describeSelection(selection)}`}
      submitLabel="Restore"
      command={flag ? undoCommands(selection, flag, keepNew && "--keep-new") : undefined}
      requests={flag ? buildRequests(selection, { type: "restore", timeMs, keepNew }) : []}
    >
      <TextField
        label="Local date and time"
        required
        hint={
          flag
            ? `Keeps the changes up to and including ${formatDate(timeMs, { exact: true })}.`
            : "Keeps the changes up to and including that second."
        }
        {...field}
      />
      <Checkbox
        label="Keep objects that were created later"
        checked={keepNew}
        onChange={setKeepNew}
      />
    </PreviewDialog>
  );
}

export function UndeleteDialog(selection: Selection) {
  const [time, field] = useTimeField(Date.parse);
  const sinceMs = time > 0 ? time : 0;
  const flag = sinceMs > 0 && `--since=${new Date(sinceMs).toISOString()}`;
  return (
    <PreviewDialog
      title={`Undelete ${describeSelection(selection)}`}
      submitLabel="Undelete"
      command={undoCommands(selection, "--deleted", flag)}
      requests={buildRequests(selection, { type: "undelete", sinceMs })}
    >
      <TextField
        label="Deleted since"
        hint="Local date and time. Leave empty to include all deleted objects."
        {...field}
      />
    </PreviewDialog>
  );
}
