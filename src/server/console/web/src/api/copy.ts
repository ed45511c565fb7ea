/** Server-side copies of objects of any size. */
import { encodeQuery } from "../router";
import { expectDocument, s3 } from "./client";
import { abortUpload, completeUpload, createUpload, planParts } from "./multipart";
import {
  encodeTags,
  getTags,
  headObject,
  type ObjectHead,
  type ObjectRef,
  OVERRIDDEN_HEADERS,
} from "./objects";
import { childText } from "./xml";

const MAX_SINGLE_COPY_BYTES = 5 * 2 ** 30;
const COPY_PART_BYTES = 256 * 2 ** 20;
const CONTENT_HEADERS = [...OVERRIDDEN_HEADERS, "content-language", "expires", "x-amz-meta-"];
const STORAGE_HEADERS = ["x-amz-storage-class"];
const ENCRYPTION_HEADER = "x-amz-server-side-encryption";

function pickHeaders({ headers }: ObjectHead, prefixes: string[]): Record<string, string> {
  return Object.fromEntries(
    Object.entries(headers).filter(([name]) => prefixes.some((prefix) => name.startsWith(prefix))),
  );
}

/**
 * Copies an object with its metadata, tags and storage class, and returns the source's ETag.
 *
 * Within a bucket, an SSE-KMS object keeps its key. Rejects with status 412 if the source changes,
 * or if the target exists and `overwrite` is not set.
 */
export async function copyObject(
  source: ObjectRef,
  target: ObjectRef,
  { overwrite, signal }: { overwrite: boolean; signal?: AbortSignal },
): Promise<string> {
  const head = await headObject(source, signal);
  const keepsKey = source.bucket === target.bucket && head.headers[ENCRYPTION_HEADER] === "aws:kms";
  const storage = pickHeaders(
    head,
    keepsKey ? [...STORAGE_HEADERS, ENCRYPTION_HEADER] : STORAGE_HEADERS,
  );
  const version = encodeQuery({ versionId: source.versionId });
  const from = {
    "x-amz-copy-source": `${source.bucket}/${encodeURIComponent(source.key)}${version}`,
    "x-amz-copy-source-if-match": head.etag,
  };
  const condition = overwrite ? undefined : { "If-None-Match": "*" };
  const request = { ...target, signal, action: "s3:PutObject" };

  if (head.size <= MAX_SINGLE_COPY_BYTES) {
    const response = await s3("PUT", {
      ...request,
      headers: { ...from, ...storage, ...condition },
    });
    expectDocument(response, "CopyObjectResult");
    return head.etag;
  }

  const headers: Record<string, string> = {
    ...pickHeaders(head, CONTENT_HEADERS),
    ...storage,
    ...condition,
  };
  if (head.headers["x-amz-tagging-count"]) {
    headers["x-amz-tagging"] = encodeTags(await getTags(source, signal));
  }
  const uploadId = await createUpload({ ...request, headers });
  try {
    const parts = planParts(head.size, COPY_PART_BYTES);
    for (const part of parts) {
      const response = await s3("PUT", {
        ...request,
        query: { uploadId, partNumber: part.partNumber },
        headers: { ...from, "x-amz-copy-source-range": `bytes=${part.start}-${part.end - 1}` },
      });
      part.etag = childText(expectDocument(response, "CopyPartResult"), "ETag");
    }
    await completeUpload({ ...request, headers: condition }, uploadId, parts);
    return head.etag;
  } catch (error) {
    await abortUpload(target, uploadId);
    throw error;
  }
}
