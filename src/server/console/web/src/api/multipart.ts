/** Multipart uploads, for large files and large copies. */
import { expectDocument, s3, type S3Request } from "./client";
import type { ObjectRef } from "./objects";
import { children, childText, xmlRecord } from "./xml";

const MAX_PARTS = 10_000;

export interface Part {
  partNumber: number;
  start: number;
  /** The offset after the last byte. */
  end: number;
  /** Set once the server has stored the part. */
  etag?: string;
}

/** Splits an object into parts of the preferred size, or larger ones if there would be too many. */
export function planParts(size: number, preferredSize: number): Part[] {
  const partSize = Math.max(preferredSize, Math.ceil(size / MAX_PARTS));
  return Array.from({ length: Math.ceil(size / partSize) }, (_, index) => ({
    partNumber: index + 1,
    start: index * partSize,
    end: Math.min(size, (index + 1) * partSize),
  }));
}

/** Starts a multipart upload and returns its ID. */
export async function createUpload(target: S3Request): Promise<string> {
  const response = await s3("POST", { ...target, query: { uploads: "" }, action: "s3:PutObject" });
  return childText(expectDocument(response, "InitiateMultipartUploadResult"), "UploadId");
}

/** Sets the ETag of each planned part that the server already stores. */
export async function findStoredParts(
  target: S3Request,
  uploadId: string,
  parts: Part[],
): Promise<void> {
  let marker: string | undefined;
  do {
    const { xml } = await s3("GET", {
      ...target,
      query: { uploadId, "part-number-marker": marker },
    });
    for (const stored of children(xml, "Part")) {
      const part = parts[Number(childText(stored, "PartNumber")) - 1];
      if (part && part.end - part.start === Number(childText(stored, "Size"))) {
        part.etag = childText(stored, "ETag");
      }
    }
    marker = childText(xml, "IsTruncated") === "true" ? childText(xml, "NextPartNumberMarker") : "";
  } while (marker);
}

export async function completeUpload(
  target: S3Request,
  uploadId: string,
  parts: Part[],
): Promise<void> {
  const records = parts.map((part) =>
    xmlRecord("Part", { PartNumber: part.partNumber, ETag: part.etag }),
  );
  const body = `<CompleteMultipartUpload>${records.join("")}</CompleteMultipartUpload>`;
  const response = await s3("POST", {
    ...target,
    query: { uploadId },
    body,
    action: "s3:PutObject",
  });
  expectDocument(response, "CompleteMultipartUploadResult");
}

/** Frees the parts of an upload. Ignores failures, because the server expires stale uploads. */
export async function abortUpload(target: ObjectRef, uploadId: string): Promise<void> {
  await s3("DELETE", { ...target, query: { uploadId } }).catch(() => {});
}
