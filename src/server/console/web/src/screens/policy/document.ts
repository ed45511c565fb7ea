/** Builds and edits policy documents. Only the server evaluates them. */

export const S3_ARN = "arn:aws:s3:::";

type Values = string | string[];

export interface Statement {
  Sid?: string;
  Effect?: string;
  Principal?: "*" | { AWS?: Values };
  Action?: Values;
  Resource?: Values;
  Condition?: Record<string, Record<string, Values>>;
}

export interface Policy {
  Version?: string;
  Statement: Statement[];
}

/** Returns the items of a policy element, in which a single value stands for a list of one. */
export function asList<T>(value: T | T[] | undefined): T[] {
  return Array.isArray(value) ? value : value == null ? [] : [value];
}

export function createPolicy(statements: Statement[] = []): Policy {
  return { Version: "2012-10-17", Statement: statements };
}

/** Counts the keys of all objects in valid JSON. */
function countKeys(json: string): number {
  const strings = json.match(/"(?:[^"\\]|\\.)*"\s*:?/g) ?? [];
  return strings.filter((string) => string.endsWith(":")).length;
}

/**
 * Returns `undefined` unless the text has the shape of a policy, and repeats no key, since only the
 * last value would remain. Blank text is an empty policy.
 */
export function parsePolicy(text: string): Policy | undefined {
  if (!text.trim()) return createPolicy();
  const isObject = (value: unknown) => typeof value === "object" && value && !Array.isArray(value);
  try {
    const policy = JSON.parse(text);
    const statements = asList<Statement>(policy.Statement);
    const isWhole = countKeys(text) === countKeys(JSON.stringify(policy));
    return isWhole && policy.Statement && statements.every(isObject)
      ? { ...policy, Statement: statements }
      : undefined;
  } catch {
    return undefined;
  }
}

export function formatPolicy(policy: Policy | Statement): string {
  return JSON.stringify(policy, null, 2);
}

/** Indents a policy uniformly. Blank and malformed text is returned unchanged. */
export function reformatPolicy(text: string): string {
  const policy = text.trim() && parsePolicy(text);
  return policy ? formatPolicy(policy) : text;
}

export function principalsOf({ Principal }: Statement): string[] {
  return typeof Principal === "string" ? [Principal] : asList(Principal?.AWS);
}

/** Escapes the characters that a policy would treat as wildcards or variables. */
export function escapePattern(text: string): string {
  return text.replace(/[*?$]/g, "${$&}");
}

export const ACCESS_LEVELS = [
  { value: "readwrite", label: "Read and write" },
  { value: "read", label: "Read only" },
  { value: "write", label: "Upload only" },
];

export const UPLOAD_ACTIONS = [
  "s3:PutObject",
  "s3:AbortMultipartUpload",
  "s3:ListMultipartUploadParts",
];

/** Returns the statements that grant one of the `ACCESS_LEVELS` on the keys under a prefix. */
export function grantStatements(bucket: string, prefix: string, level: string): Statement[] {
  const pattern = `${escapePattern(prefix)}*`;
  const allow = (Action: string[], resource: string): Statement => ({
    Effect: "Allow",
    Action,
    Resource: [S3_ARN + resource],
  });
  const objectActions = [
    ...(level === "write" ? [] : ["s3:GetObject", "s3:GetObjectTagging"]),
    ...(level === "read" ? [] : UPLOAD_ACTIONS),
    ...(level === "readwrite" ? ["s3:PutObjectTagging", "s3:DeleteObject"] : []),
  ];
  const statements = [
    allow(objectActions, `${bucket}/${pattern}`),
    allow(["s3:GetBucketLocation"], bucket),
  ];
  if (level !== "write") {
    const Condition = prefix ? { StringLike: { "s3:prefix": [pattern] } } : undefined;
    statements.push({ ...allow(["s3:ListBucket"], bucket), Condition });
  }
  return statements;
}
