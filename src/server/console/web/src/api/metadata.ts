/** Reads and replaces the metadata of an object. S3 can change it only by copying the object. */
import { hasPublicAcl } from "./acl";
import {
  CONTENT_HEADERS,
  ENCRYPTION_HEADER,
  pickHeaders,
  STORAGE_HEADERS,
  writeCopy,
} from "./copy";
import { hasStatus, ignoreStatus } from "./error";
import { headObject, type ObjectHead, type ObjectRef } from "./objects";

const CHANGED_MESSAGE =
  "The object has changed since it was shown. Close this dialog, refresh, and edit it again.";

/** One RFC 2047 encoded word, and the space that separates it from the next. */
const ENCODED_WORD =
  /=\?UTF-8\?B\?((?:[A-Za-z0-9+/]{4})*(?:[A-Za-z0-9+/]{2}==|[A-Za-z0-9+/]{3}=)?)\?=(?: (?==\?))?/g;

/**
 * Decodes a header. The server sends user metadata as encoded words, and other headers as UTF-8,
 * which browsers read as Latin-1.
 */
export function decodeHeader(value = ""): string {
  const bytes = value.replace(ENCODED_WORD, (_, base64: string) => atob(base64));
  return new TextDecoder().decode(Uint8Array.from(bytes, (character) => character.charCodeAt(0)));
}

/** Encodes text as UTF-8, in the form in which a browser sends it unchanged. */
export function encodeHeader(text: string): string {
  return String.fromCharCode(...new TextEncoder().encode(text));
}

/** Returns the retention of a version, unless it has ended or the user may not read it. */
export function activeRetention({ headers }: ObjectHead) {
  const { "x-amz-object-lock-mode": mode = "", "x-amz-object-lock-retain-until-date": until = "" } =
    headers;
  return Date.parse(until) > Date.now() ? { mode, until } : undefined;
}

/**
 * Replaces the content headers and user metadata of the current object, and keeps its other
 * properties. Fails if its data or metadata is no longer that of `shown`.
 */
export async function replaceMetadata(
  object: ObjectRef,
  shown: ObjectHead,
  content: Record<string, string>,
): Promise<void> {
  const [head, isPublic] = await Promise.all([
    headObject(object),
    hasPublicAcl(object).catch(ignoreStatus(403)),
  ]);
  // A change of metadata alone leaves the ETag as it is.
  const fingerprint = (it: ObjectHead) =>
    JSON.stringify(pickHeaders(it, ["etag", ...CONTENT_HEADERS]));
  if (fingerprint(head) !== fingerprint(shown)) throw new Error(CHANGED_MESSAGE);

  const kept = [...STORAGE_HEADERS, ENCRYPTION_HEADER];
  if (activeRetention(head))
    kept.push("x-amz-object-lock-mode", "x-amz-object-lock-retain-until-date");
  if (head.headers["x-amz-object-lock-legal-hold"] === "ON")
    kept.push("x-amz-object-lock-legal-hold");
  const storage = pickHeaders(head, kept);
  if (isPublic) storage["x-amz-acl"] = "public-read";
  try {
    await writeCopy(object, head, object, {
      storage,
      content,
      condition: { "If-Match": shown.etag },
    });
  } catch (error) {
    throw hasStatus(error, 412) ? new Error(CHANGED_MESSAGE) : error;
  }
}
