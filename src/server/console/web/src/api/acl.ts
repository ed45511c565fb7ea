/** The ACLs `private` and `public-read`, and the object ownership that enables them. */
import { s3 } from "./client";

/** A bucket, an object or one of its versions. */
export interface AclTarget {
  bucket: string;
  key?: string;
  versionId?: string;
}

export function enablesAcls(ownership?: string | null): boolean {
  return ownership === "BucketOwnerPreferred" || ownership === "ObjectWriter";
}

export function aclAction(verb: "Get" | "Put", { key, versionId }: AclTarget): string {
  return `s3:${verb}${key ? "Object" : "Bucket"}${versionId ? "Version" : ""}Acl`;
}

export async function hasPublicAcl(target: AclTarget, signal?: AbortSignal): Promise<boolean> {
  const action = aclAction("Get", target);
  const { xml } = await s3("GET", { ...target, query: { acl: "" }, action, signal });
  return !!xml?.querySelector("URI")?.textContent?.endsWith("/AllUsers");
}

export function putAcl(target: AclTarget, acl: "private" | "public-read") {
  const action = aclAction("Put", target);
  return s3("PUT", { ...target, query: { acl: "" }, headers: { "x-amz-acl": acl }, action });
}
