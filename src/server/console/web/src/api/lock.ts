/** Object lock: the default retention of a bucket, and the lock of a version. */
import { s3 } from "./client";
import { ApiError } from "./error";
import type { ObjectRef } from "./objects";
import { childText, xmlRecord } from "./xml";

/** A retention mode and a period. An empty mode stands for no retention. */
export interface RetentionRule {
  mode: string;
  count: string;
  unit: string;
}

export const NO_RETENTION: RetentionRule = { mode: "", count: "30", unit: "Days" };

/** Returns a rejection handler that turns the error of an unset setting into `undefined`. */
function ignoreCode(code: string) {
  return (error: unknown): undefined => {
    if (!(error instanceof ApiError && error.code === code)) throw error;
  };
}

/** Returns the default retention, or `undefined` if the bucket does not have object lock. */
export async function getDefaultRetention(
  bucket: string,
  signal?: AbortSignal,
): Promise<RetentionRule | undefined> {
  const response = await s3("GET", {
    bucket,
    query: { "object-lock": "" },
    action: "s3:GetBucketObjectLockConfiguration",
    signal,
  }).catch(ignoreCode("ObjectLockConfigurationNotFoundError"));
  if (!response) return undefined;
  const rule = response.xml?.querySelector("DefaultRetention");
  if (!rule) return NO_RETENTION;
  const unit = childText(rule, "Years") ? "Years" : "Days";
  return { mode: childText(rule, "Mode"), count: childText(rule, unit), unit };
}

/** Enables object lock, and replaces the default retention. */
export function putDefaultRetention(bucket: string, { mode, count, unit }: RetentionRule) {
  const rule =
    mode && `<Rule>${xmlRecord("DefaultRetention", { Mode: mode, [unit]: count })}</Rule>`;
  return s3("PUT", {
    bucket,
    query: { "object-lock": "" },
    action: "s3:PutBucketObjectLockConfiguration",
    body: `<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled>${rule}</ObjectLockConfiguration>`,
  });
}

async function getLockDocument(
  object: ObjectRef,
  name: string,
  action: string,
  signal?: AbortSignal,
) {
  const request = s3("GET", { ...object, query: { [name]: "" }, action, signal });
  return (await request.catch(ignoreCode("NoSuchObjectLockConfiguration")))?.xml;
}

/** Returns the retention of a version. Both fields are empty if it has none. */
export async function getRetention(object: ObjectRef, signal?: AbortSignal) {
  const xml = await getLockDocument(object, "retention", "s3:GetObjectRetention", signal);
  return { mode: childText(xml, "Mode"), until: childText(xml, "RetainUntilDate") };
}

/** Returns the end of a period that begins now. */
export function periodEnd({ count, unit }: RetentionRule): Date {
  const date = new Date();
  if (unit === "Years") date.setUTCFullYear(date.getUTCFullYear() + Number(count));
  else date.setUTCDate(date.getUTCDate() + Number(count));
  return date;
}

export function putRetention(object: ObjectRef, rule: RetentionRule, bypass: boolean) {
  const fields = rule.mode && { Mode: rule.mode, RetainUntilDate: periodEnd(rule).toISOString() };
  return s3("PUT", {
    ...object,
    query: { retention: "" },
    action: "s3:PutObjectRetention",
    headers: { "x-amz-bypass-governance-retention": String(bypass) },
    body: xmlRecord("Retention", fields || {}),
  });
}

export async function hasLegalHold(object: ObjectRef, signal?: AbortSignal): Promise<boolean> {
  const xml = await getLockDocument(object, "legal-hold", "s3:GetObjectLegalHold", signal);
  return childText(xml, "Status") === "ON";
}

export function putLegalHold(object: ObjectRef, isOn: boolean) {
  return s3("PUT", {
    ...object,
    query: { "legal-hold": "" },
    action: "s3:PutObjectLegalHold",
    body: xmlRecord("LegalHold", { Status: isOn ? "ON" : "OFF" }),
  });
}
