import { useState } from "preact/hooks";
import { previewRequests } from "../../api/bulk";
import type { BulkRequest } from "../../api/schema";
import { sleep } from "../../concurrency";
import { formatBytes, formatCount, plural } from "../../format";
import { ErrorNotice, Notice, Stat, useQuery } from "../../ui";
import { JobDialog, type JobDialogProps } from "./job-dialog";
import { KeyTable } from "./job-status";

const PREVIEW_DEBOUNCE_MS = 200;

interface PreviewDialogProps extends Omit<JobDialogProps, "onSubmit"> {
  /** Empty while the form is incomplete. */
  requests: BulkRequest[];
}

/** Shows what a restore would change, and then runs it. */
export function PreviewDialog({ requests, children, ...dialog }: PreviewDialogProps) {
  const [scanned, setScanned] = useState(0);
  const { data, error, loading, reload } = useQuery(
    async (signal) => {
      if (requests.length === 0) return;
      setScanned(0);
      await sleep(PREVIEW_DEBOUNCE_MS, signal);
      return previewRequests(requests, signal, setScanned);
    },
    [JSON.stringify(requests)],
  );
  const preview = loading || error ? undefined : data;
  const { written = 0, deleted = 0, skipped = 0, bytes = 0 } = preview?.counts ?? {};
  return (
    <JobDialog
      {...dialog}
      disabled={written + deleted === 0}
      onSubmit={(run) => run(preview?.requests ?? [])}
    >
      {children}
      {loading && (
        <p class="muted" aria-busy="true">
          Checked {plural(scanned, "object")}…
        </p>
      )}
      {error !== undefined && <ErrorNotice error={error} retry={reload} />}
      {preview && (
        <section class="stack" aria-label="Preview">
          <div class="stats job-preview">
            <Stat
              label="To restore"
              value={formatCount(written)}
              hint={`Adds ${formatBytes(bytes)}`}
            />
            {deleted > 0 && (
              <Stat label="To delete" value={formatCount(deleted)} hint="Absent then" />
            )}
            {skipped > 0 && <Stat label="To skip" value={formatCount(skipped)} />}
            <Stat
              label="Unchanged"
              value={formatCount(preview.counts.scanned - written - deleted - skipped)}
            />
          </div>
          <KeyTable
            label="Changes"
            keys={preview.firstChanges}
            total={written + deleted + skipped}
          />
          <Notice tone="info">
            {written + deleted > 0
              ? "All versions are kept, so you can undo this under Transfers."
              : "There is nothing to restore."}{" "}
            Expired and permanently deleted versions cannot be restored.
          </Notice>
        </section>
      )}
    </JobDialog>
  );
}
