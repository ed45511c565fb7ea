/** Compares the stored parts of an interrupted upload with the file that is to complete it. */
import { md5 } from "@noble/hashes/legacy.js";
import { bytesToHex } from "@noble/hashes/utils.js";
import type { Part } from "../api/multipart";

const READ_BYTES = 2 ** 20;

/**
 * Returns whether the ETag of a part is the MD5 of its bytes in `file`.
 *
 * Different files can have the same size and modification time, for example disk images. With
 * SSE-KMS the ETag is not an MD5, so no part matches.
 */
export async function matchesFile(part: Part, file: Blob, signal: AbortSignal): Promise<boolean> {
  const hash = md5.create();
  for (let start = part.start; start < part.end; start += READ_BYTES) {
    signal.throwIfAborted();
    const slice = file.slice(start, Math.min(part.end, start + READ_BYTES));
    hash.update(new Uint8Array(await slice.arrayBuffer()));
  }
  return part.etag === `"${bytesToHex(hash.digest())}"`;
}
