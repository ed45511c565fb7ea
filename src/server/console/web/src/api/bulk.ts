/** Operations on a selection of objects and folders. They hold one listing page at a time. */
import { forEachParallel } from "../concurrency";
import { visible } from "../format";
import { expectDocument, s3 } from "./client";
import { copyObject } from "./copy";
import { ApiError, hasStatus } from "./error";
import { type Entry, listObjects, listVersions, listVersionsOfKey } from "./listing";
import { children, childText, xmlRecord } from "./xml";

const MAX_KEYS_PER_DELETE = 1000;
const INVALID_IN_XML = /[\x00-\x1f\ufffe\uffff]/;

export interface Selection {
  bucket: string;
  entries: Pick<Entry, "kind" | "key">[];
}

export interface BulkControl {
  signal: AbortSignal;
  /** Reports a number of objects that were finished since the last call. */
  onProgress: (count: number) => void;
}

type Batch = Pick<Entry, "key" | "versionId">[];

/** Yields the selected objects and the contents of the selected folders. */
async function* expand(
  { bucket, entries }: Selection,
  allVersions: boolean,
  signal: AbortSignal,
): AsyncGenerator<Batch> {
  const objects: Batch = [];
  for (const { kind, key } of entries) {
    if (kind === "folder" || allVersions) {
      const list = kind !== "folder" ? listVersionsOfKey : allVersions ? listVersions : listObjects;
      for await (const page of list({ bucket, prefix: key, recursive: true, signal })) {
        yield page.entries;
      }
    } else if (kind === "object") {
      objects.push({ key });
    }
  }
  while (objects.length > 0) yield objects.splice(0, MAX_KEYS_PER_DELETE);
}

/** Deletes a selection. Stops after the first batch in which a deletion fails. */
export async function deleteSelection(
  selection: Selection,
  allVersions: boolean,
  { signal, onProgress }: BulkControl,
): Promise<void> {
  const { bucket } = selection;
  const action = allVersions ? "s3:DeleteObjectVersion" : "s3:DeleteObject";
  for await (const batch of expand(selection, allVersions, signal)) {
    const records = [];
    for (const { key, versionId } of batch) {
      if (INVALID_IN_XML.test(key)) {
        await s3("DELETE", { bucket, key, versionId, action, signal });
        onProgress(1);
      } else {
        records.push(xmlRecord("Object", { Key: key, VersionId: versionId }));
      }
    }
    if (records.length === 0) continue;

    const body = `<Delete><Quiet>true</Quiet>${records.join("")}</Delete>`;
    const response = await s3("POST", { bucket, query: { delete: "" }, body, action, signal });
    const failures = children(expectDocument(response, "DeleteResult"), "Error");
    onProgress(records.length - failures.length);
    if (failures.length > 0) {
      const key = childText(failures[0], "Key");
      const message = `Could not delete ${visible(key)}: ${childText(failures[0], "Message")}`;
      const error = new ApiError(
        200,
        childText(failures[0], "Code"),
        message,
        response.headers["x-amz-request-id"],
      );
      error.attempt = { action, bucket, key };
      throw error;
    }
  }
}

export interface CopyPlan {
  targetBucket: string;
  targetKey: (sourceKey: string) => string;
  overwrite: boolean;
  deleteSource: boolean;
}

/**
 * Copies or moves a selection, and returns the number of objects that it skipped.
 *
 * An object is skipped if its target exists or its source changes. A source is deleted only after
 * its copy is stored, and only if it still has the ETag that was copied.
 */
export async function copySelection(
  selection: Selection,
  plan: CopyPlan,
  { signal, onProgress }: BulkControl,
): Promise<number> {
  const { bucket, entries } = selection;
  const isSelected = (key: string) =>
    entries.some((entry) =>
      entry.kind === "folder" ? key.startsWith(entry.key) : key === entry.key,
    );
  let skipped = 0;
  for await (const batch of expand(selection, false, signal)) {
    if (plan.targetBucket === bucket && batch.some(({ key }) => isSelected(plan.targetKey(key)))) {
      throw new Error("The destination overlaps the source. Choose another destination.");
    }
    await forEachParallel(batch, async ({ key }) => {
      const target = { bucket: plan.targetBucket, key: plan.targetKey(key) };
      try {
        const etag = await copyObject({ bucket, key }, target, {
          overwrite: plan.overwrite,
          signal,
        });
        if (plan.deleteSource) {
          await s3("DELETE", {
            bucket,
            key,
            headers: { "If-Match": etag },
            action: "s3:DeleteObject",
          });
        }
        onProgress(1);
      } catch (error) {
        // When a move is repeated, some of its sources are already gone.
        if (plan.deleteSource && hasStatus(error, 404) && error.attempt?.action === "s3:GetObject")
          return;
        if (!hasStatus(error, 412)) throw error;
        skipped++;
      }
    });
  }
  return skipped;
}
