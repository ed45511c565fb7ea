/** S3 operations on one bucket or object. */
import type { Condition, Stored } from "./change";
import { expectDocument, gatewayUrl, readSubresource, s3, type S3Request } from "./client";
import { ApiError, hasStatus } from "./error";
import { children, childText, xmlRecord } from "./xml";

export interface Pair {
  key: string;
  value: string;
}

export interface BucketRef {
  bucket: string;
  /** The token of the share link that gives access, if there is no session. */
  link?: string;
}

export interface FolderRef extends BucketRef {
  /** Empty, or ends with a slash. */
  prefix: string;
}

export interface ObjectRef extends BucketRef {
  key: string;
  versionId?: string;
}

export type Taggable = BucketRef & Partial<ObjectRef>;

/** Makes a write fail unless its object has this modification time, as a listing shows it. */
export const IF_MODIFIED_AT = "x-sarsen-if-modified-at";

/** Returns the part of a key up to and including its last slash. */
export function folderOf(key: string): string {
  return key.slice(0, key.lastIndexOf("/") + 1);
}

export async function listBuckets(signal?: AbortSignal) {
  const { xml } = await s3("GET", { signal, action: "s3:ListAllMyBuckets" });
  return children(children(xml, "Buckets")[0], "Bucket").map((bucket) => ({
    name: childText(bucket, "Name"),
    created: childText(bucket, "CreationDate"),
  }));
}

export function getTags(target: Taggable, signal?: AbortSignal): Promise<Stored<Pair[]>> {
  const action = target.key ? "s3:GetObjectTagging" : "s3:GetBucketTagging";
  return readSubresource({ ...target, query: { tagging: "" }, action, signal }, (response) => {
    const [tagSet] = children(response && expectDocument(response, "Tagging"), "TagSet");
    return children(tagSet, "Tag").map((tag) => ({
      key: childText(tag, "Key"),
      value: childText(tag, "Value"),
    }));
  });
}

/** Replaces all tags of a bucket or object. */
export async function putTags(target: Taggable, tags: Pair[], condition: Condition): Promise<void> {
  const action = target.key ? "s3:PutObjectTagging" : "s3:PutBucketTagging";
  const options = { ...target, query: { tagging: "" }, headers: condition, action };
  const records = tags.map(({ key, value }) => xmlRecord("Tag", { Key: key, Value: value }));
  if (tags.length === 0) await s3("DELETE", options);
  else
    await s3("PUT", {
      ...options,
      body: `<Tagging><TagSet>${records.join("")}</TagSet></Tagging>`,
    });
}

/** Encodes tags as in the `x-amz-tagging` header. */
export function encodeTags(tags: Pair[]): string {
  return tags.map(({ key, value }) => [key, value].map(encodeURIComponent).join("=")).join("&");
}

export interface ObjectHead {
  size: number;
  etag: string;
  /** The response headers as S3 sent them, by lower-case name. */
  headers: Record<string, string>;
}

/** The gateway overrides these headers, and sends the stored values as `X-Sarsen-*`. */
export const OVERRIDDEN_HEADERS = [
  "cache-control",
  "content-disposition",
  "content-encoding",
  "content-type",
];

/** Rejects with the cause of an invalid HEAD request, whose response has no message. */
async function explainHeadError(request: S3Request, error: unknown): Promise<never> {
  if (!hasStatus(error, 400)) throw error;
  const cause = await s3("GET", { ...request, headers: { Range: "bytes=0-0" } }).catch((it) => it);
  if (!hasStatus(cause, 400)) throw error;
  if (!cause.message.includes("stored using a form of Server Side Encryption")) throw cause;
  const message =
    "The object is encrypted with a customer key (SSE-C). Only a client that has the key can read, copy or change it.";
  throw new ApiError(cause.status, cause.code, message);
}

export async function headObject(object: ObjectRef, signal?: AbortSignal): Promise<ObjectHead> {
  const request = { ...object, signal, action: "s3:GetObject" };
  const { headers } = await s3("HEAD", request).catch((error) => explainHeadError(request, error));
  for (const name of OVERRIDDEN_HEADERS) {
    const stored = headers[`x-sarsen-${name}`];
    if (stored) headers[name] = stored;
    else delete headers[name];
  }
  return { size: Number(headers["content-length"]), etag: headers.etag ?? "", headers };
}

export function downloadUrl(
  { link, bucket, key, versionId }: ObjectRef,
  { inline = false } = {},
): string {
  return gatewayUrl(link, "download", { bucket, key, versionId, inline: inline ? 1 : undefined });
}

/** Returns the URL of a ZIP archive of a folder, or of the given keys and prefixes in it. */
export function zipUrl({ link, bucket, prefix }: FolderRef, keys?: string[]): string {
  return gatewayUrl(link, "zip", {
    bucket,
    prefix,
    name: keys?.map((key) => key.slice(prefix.length)),
  });
}
