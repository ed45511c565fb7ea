import { ApiError, s3 } from "../../api/client";
import { parsePolicy } from "../policy/document";

/** Fetches a subresource of a bucket, such as `policy`. Returns `undefined` if it is not set. */
export async function fetchSetting(
  bucket: string,
  name: string,
  action: string,
  signal?: AbortSignal,
) {
  try {
    return await s3("GET", { bucket, query: { [name]: "" }, action, signal });
  } catch (error) {
    if (error instanceof ApiError && error.status === 404 && error.code !== "NoSuchBucket")
      return undefined;
    throw error;
  }
}

/** Replaces a subresource of a bucket. An empty body deletes it. */
export function saveSetting(bucket: string, name: string, action: string, body: string) {
  return s3(body ? "PUT" : "DELETE", {
    bucket,
    query: { [name]: "" },
    action,
    body: body || undefined,
  });
}

/** Returns the text of the bucket policy, or "" if there is none. */
export async function fetchBucketPolicy(bucket: string, signal?: AbortSignal): Promise<string> {
  return (await fetchSetting(bucket, "policy", "s3:GetBucketPolicy", signal))?.text ?? "";
}

/** Replaces the bucket policy. A policy without statements deletes it. */
export function saveBucketPolicy(bucket: string, text: string) {
  return parsePolicy(text)?.Statement.length === 0
    ? saveSetting(bucket, "policy", "s3:DeleteBucketPolicy", "")
    : saveSetting(bucket, "policy", "s3:PutBucketPolicy", text);
}
