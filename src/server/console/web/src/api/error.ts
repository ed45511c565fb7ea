/** The error of a failed request, and advice for the user. */
import { formatSentence } from "../format";

export class ApiError extends Error {
  /** The S3 action and resource of the request, for the link to Explain. */
  attempt?: { action?: string; bucket?: string; key?: string };
  /** Reads a header of the S3 response. */
  header?: (name: string) => string | null;

  /** `status` is 0 if no response arrived. */
  constructor(
    readonly status: number,
    readonly code: string,
    message: string,
    readonly requestId?: string,
  ) {
    super(message);
  }

  /** Whether the same request may succeed later. */
  get transient(): boolean {
    return [0, 408, 429, 500, 502, 503, 504].includes(this.status);
  }
}

export function hasStatus(error: unknown, ...statuses: number[]): error is ApiError {
  return error instanceof ApiError && statuses.includes(error.status);
}

/** Returns a rejection handler that turns the given HTTP statuses into `undefined`. */
export function ignoreStatus(...statuses: number[]): (error: unknown) => undefined {
  return (error) => {
    if (!hasStatus(error, ...statuses)) throw error;
  };
}

/** Returns the message of an error as a sentence. */
export function errorMessage(error: unknown): string {
  return formatSentence(error instanceof Error ? error.message : String(error));
}

const REMEDIES: Record<string, string> = {
  BucketAlreadyExists: "Choose another name.",
  BucketAlreadyOwnedByYou: "Choose another name, or open the existing bucket.",
  BucketNotEmpty: "Delete all its objects and versions first.",
  InvalidBucketName: "Use 3 to 63 lower-case letters, digits, hyphens and dots.",
  NetworkError: "Check your connection and that the node is running, then retry.",
  NoSuchBucket: "Check its name in the list of buckets.",
  NoSuchKey: "It may have been deleted or moved.",
  NotFound: "It may have been deleted or moved.",
  SlowDown: "Wait a moment, then retry.",
};

/** Who reads the errors. The session sets it; the recipient of a link has none. */
export const reader = { role: "recipient" as "recipient" | "user" | "administrator" };

const DENIAL_REMEDIES = {
  recipient: "The link does not allow this. Ask its sender.",
  user: "Ask an administrator for access.",
  administrator: "",
};

/** Returns the next step for errors whose message gives only the cause. */
export function suggestRemedy(error: ApiError): string {
  if (error.status === 413) return "If a proxy is in use, raise its request size limit to 20 MiB.";
  if (error.message === "Bucket quota exceeded")
    return "Delete objects and their versions, or have the bucket's size limit raised.";
  if (error.message.includes("protected by object lock"))
    return "The version's Lock tab shows its retention and legal hold.";
  // Other denials name a setting that no grant overrides.
  if (error.code === "AccessDenied" && /^access denied/i.test(error.message))
    return DENIAL_REMEDIES[reader.role];
  if (error.code === "SlowDown" && /`(user|bucket)_rate`/.test(error.message))
    return "This is a rate limit, not a fault of the cluster. Wait a moment, then retry.";
  return (
    REMEDIES[error.code] ?? (error.transient ? "If this persists, check the cluster's health." : "")
  );
}
