/** Server-side copies of objects of any size. */
import { encodeQuery } from "../router";
import { getAcl } from "./acl";
import type { Condition } from "./change";
import { expectDocument, s3 } from "./client";
import { ignoreStatus } from "./error";
import { lockHeaders } from "./lock";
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

const MAX_SINGLE_COPY_BYTES = 5 * 2 ** 40;
const COPY_PART_BYTES = 256 * 2 ** 20;
export const USER_METADATA_PREFIX = "x-amz-meta-";
export const CONTENT_HEADERS = [
  ...OVERRIDDEN_HEADERS,
  "content-language",
  "expires",
  USER_METADATA_PREFIX,
];
export const STORAGE_HEADERS = ["x-amz-storage-class", "x-amz-website-redirect-location"];
export const ENCRYPTION_HEADER = "x-amz-server-side-encryption";

export function pickHeaders({ headers }: ObjectHead, prefixes: string[]): Record<string, string> {
  return Object.fromEntries(
    Object.entries(headers).filter(([name]) => prefixes.some((prefix) => name.startsWith(prefix))),
  );
}

/**
 * Copies an object with its metadata, tags and storage class, and describes the source.
 *
 * Within a bucket, an SSE-KMS object keeps its key. Rejects with status 412 if the source changes,
 * or if the target does not meet `condition`.
 */
export async function copyObject(
  source: ObjectRef,
  target: ObjectRef,
  {
    condition,
    keepsAcl,
    keepsLock,
    signal,
  }: { condition: Condition; keepsAcl: boolean; keepsLock?: boolean; signal?: AbortSignal },
): Promise<ObjectHead> {
  const head = await headObject(source, signal);
  const keepsKey = source.bucket === target.bucket && head.headers[ENCRYPTION_HEADER] === "aws:kms";
  const storage = pickHeaders(
    head,
    keepsKey ? [...STORAGE_HEADERS, ENCRYPTION_HEADER] : STORAGE_HEADERS,
  );
  if (keepsAcl && (await getAcl(source, signal).catch(ignoreStatus(403)))?.value)
    storage["x-amz-acl"] = "public-read";
  if (keepsLock) Object.assign(storage, lockHeaders(head));
  await writeCopy(source, head, target, { storage, condition, signal });
  return head;
}

interface CopyOptions {
  /** The headers that a copy does not inherit, such as its storage class. */
  storage: Record<string, string>;
  /** Replaces the content headers and the user metadata. */
  content?: Record<string, string>;
  /** The precondition on the target. */
  condition?: Record<string, string>;
  signal?: AbortSignal;
}

/** Copies the object that `head` describes, with its tags. Above 5 TiB, copies it in parts. */
export async function writeCopy(
  source: ObjectRef,
  head: ObjectHead,
  target: ObjectRef,
  { storage, content, condition, signal }: CopyOptions,
): Promise<void> {
  const version = encodeQuery({ versionId: source.versionId });
  const from = {
    "x-amz-copy-source": `${source.bucket}/${encodeURIComponent(source.key)}${version}`,
    "x-amz-copy-source-if-match": head.etag,
  };

  const request = { ...target, signal, action: "s3:PutObject" };

  if (head.size <= MAX_SINGLE_COPY_BYTES) {
    const response = await s3("PUT", {
      ...request,
      headers: {
        ...from,
        ...storage,
        ...content,
        ...condition,
        "x-amz-metadata-directive": content ? "REPLACE" : "COPY",
      },
    });
    expectDocument(response, "CopyObjectResult");
    return;
  }

  const headers: Record<string, string> = {
    ...(content ?? pickHeaders(head, CONTENT_HEADERS)),
    ...storage,
    ...condition,
  };
  // The count is absent for a user who may not read tags. An edit must fail rather than drop them.
  if (content || head.headers["x-amz-tagging-count"]) {
    headers["x-amz-tagging"] = encodeTags((await getTags(source, signal)).value);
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
  } catch (error) {
    await abortUpload(target, uploadId);
    throw error;
  }
}
