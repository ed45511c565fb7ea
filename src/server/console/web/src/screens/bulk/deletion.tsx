/** Names the objects of a deletion, and limits its jobs to those. */
import { buildRequests, type Selection } from "../../api/bulk";
import { admin } from "../../api/client";
import type { BulkRequest, DeleteMode } from "../../api/schema";
import { withRetries } from "../../concurrency";
import { formatBytes, formatDate, plural, visible } from "../../format";
import { may, type Scope } from "../../session";
import { type Query, Table, useQuery } from "../../ui";
import "./bulk.css";

const MAX_LISTED = 100;

interface Row {
  key: string;
  details: string;
}

/** The objects that a selection contains at one time. */
export interface Contents {
  /** That time in Unix ms, by the server's clock. A job with this cutoff skips later writes. */
  cutoffMs?: number;
  keys: string[];
  /** Whether `keys` has only the first objects. */
  isPartial: boolean;
}

/** Returns whether to offer the deletion of all versions. */
export function mayDeleteVersions(scope: Scope): boolean {
  return may("s3:ListBucketVersions", scope) && may("s3:DeleteObjectVersion", scope);
}

/** Lists the first page of the objects that deleting a selection would remove now. */
export function useContents(selection: Selection, allVersions: boolean): Query<Contents> {
  const mode = allVersions ? "allVersions" : "current";
  return useQuery(
    async (signal) => {
      const [json, second] = buildRequests(selection, { type: "delete", mode });
      if (!json) return { keys: [], isPartial: false };
      const send = () => admin("POST", "bulk-jobs/preview", { json, signal });
      const { cutoffMs, changes, next } = await withRetries(send, signal);
      return { cutoffMs, keys: changes.map(({ key }) => key), isPartial: Boolean(next ?? second) };
    },
    [mode, selection.entries.length],
  );
}

/** Returns the jobs that delete the objects of a selection, unless they are newer than `cutoffMs`. */
export function deleteUpTo(
  selection: Selection,
  mode: DeleteMode,
  cutoffMs?: number,
): BulkRequest[] {
  const requests = buildRequests(selection, { type: "delete", mode });
  for (const request of requests) request.cutoffMs = cutoffMs;
  return requests;
}

interface DeletionListProps {
  /** The objects that were selected one by one. */
  objects?: { key: string; size: number; modified: string }[];
  contents: Contents;
}

export function DeletionList({ objects = [], contents }: DeletionListProps) {
  const rows: Row[] = [
    ...objects.map(({ key, size, modified }) => ({
      key,
      details: `${formatBytes(size)} · ${formatDate(modified)}`,
    })),
    ...contents.keys.map((key) => ({ key, details: "" })),
  ];
  if (rows.length === 0) return <p class="muted">It contains no objects.</p>;
  const total = `${contents.isPartial ? "At least " : ""}${plural(rows.length, "object")}`;
  return (
    <div class="job-keys">
      <Table
        label="Objects to delete"
        rows={rows.slice(0, MAX_LISTED)}
        rowKey={({ key }) => key}
        columns={[
          {
            header: rows.length > MAX_LISTED ? `${total}, first ${MAX_LISTED} shown` : total,
            cell: ({ key, details }) => (
              <>
                {visible(key)}
                {details && <div class="small muted">{details}</div>}
              </>
            ),
          },
        ]}
      />
    </div>
  );
}
