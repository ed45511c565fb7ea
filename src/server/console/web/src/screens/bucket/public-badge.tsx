import { admin } from "../../api/client";
import type { PublicAccess } from "../../api/schema";
import { Status, useQuery } from "../../ui";

export function PublicBadge({ access }: { access?: PublicAccess | null }) {
  if (!access) return null;
  return <Status tone={access === "write" ? "warning" : "info"}>Public {access}</Status>;
}

/** Marks a public bucket in a page header, if the user may list buckets. */
export function BucketPublicBadge({ bucket }: { bucket: string }) {
  const { data } = useQuery((signal) => admin("GET", "accountinfo", { signal }), [bucket]);
  return <PublicBadge access={data?.Buckets.find(({ name }) => name === bucket)?.details.public} />;
}
