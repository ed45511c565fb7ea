/** Presents the anonymous Allow statements of a bucket policy as one rule per resource. */

import {
  type Policy,
  S3_ARN,
  type Statement,
  UPLOAD_ACTIONS,
  asList,
  escapePattern,
  principalsOf,
} from "../policy/document";

export interface PublicRule {
  resource: string;
  actions: string[];
  isConditional: boolean;
  /** The `s3:prefix` values to which a listing is limited. */
  prefixes: string[];
  /** Identifies the statement, also after other statements have changed. */
  statementText: string;
}

export const PUBLIC_LEVELS = [
  { value: "download", label: "Download" },
  { value: "list", label: "Download and list" },
  { value: "upload", label: "Upload and overwrite" },
];

export function listPublicRules(policy: Policy): PublicRule[] {
  const isPublic = (statement: Statement) =>
    statement.Effect === "Allow" && principalsOf(statement).includes("*");
  return policy.Statement.filter(isPublic).flatMap((statement) => {
    const { Resource, Action, Condition } = statement;
    const prefixes = asList((Condition?.StringLike ?? Condition?.StringEquals)?.["s3:prefix"]);
    // A statement with NotResource becomes one rule with an empty resource.
    return asList(Resource ?? "").map((resource) => ({
      resource,
      actions: asList(Action),
      isConditional: Boolean(Condition),
      prefixes,
      statementText: JSON.stringify(statement),
    }));
  });
}

/** Grants one of the `PUBLIC_LEVELS` on the keys under a prefix. */
export function addPublicPrefix(
  policy: Policy,
  bucket: string,
  prefix: string,
  level: string,
): Policy {
  const pattern = `${escapePattern(prefix)}*`;
  const allow = (Action: string[], resource: string): Statement => ({
    Effect: "Allow",
    Principal: { AWS: ["*"] },
    Action,
    Resource: [S3_ARN + resource],
  });
  const added = [
    allow(level === "upload" ? UPLOAD_ACTIONS : ["s3:GetObject"], `${bucket}/${pattern}`),
  ];
  if (level === "list") {
    const Condition = prefix ? { StringLike: { "s3:prefix": [pattern] } } : undefined;
    added.push({ ...allow(["s3:ListBucket"], bucket), Condition });
  }
  const existing = new Set(policy.Statement.map((statement) => JSON.stringify(statement)));
  return {
    ...policy,
    Statement: [
      ...policy.Statement,
      ...added.filter((statement) => !existing.has(JSON.stringify(statement))),
    ],
  };
}

/** Removes a rule's resource from its statement, and the statement if that was its last one. */
export function removePublicRule(policy: Policy, rule: PublicRule): Policy {
  const isSource = (statement: Statement) => JSON.stringify(statement) === rule.statementText;
  if (!policy.Statement.some(isSource))
    throw new Error("The bucket policy has changed. Reload the page and try again.");
  const Statement = policy.Statement.flatMap((statement) => {
    if (!isSource(statement)) return [statement];
    const Resource = asList(statement.Resource).filter((resource) => resource !== rule.resource);
    return Resource.length ? [{ ...statement, Resource }] : [];
  });
  return { ...policy, Statement };
}
