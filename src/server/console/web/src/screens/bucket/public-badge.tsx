import { admin } from "../../api/client";
import { Status, useQuery } from "../../ui";

/** What a bucket policy allows anonymous users. */
export type PublicAccess = "read" | "write";

interface AccountInfo {
  Buckets: { name: string; details: { public?: PublicAccess } }[];
}

export function PublicBadge({ access }: { access?: PublicAccess }) {
  if (!access) return null;
  return <Status tone={access === "write" ? "warning" : "info"}>Public {access}</Status>;
}

/** Marks a public bucket in a page header, if the user may list buckets. */
export function BucketPublicBadge({ bucket }: { bucket: string }) {
  const { data } = useQuery(
    (signal) => admin<AccountInfo>("GET", "accountinfo", { signal }),
    [bucket],
  );
  return <PublicBadge access={data?.Buckets.find(({ name }) => name === bucket)?.details.public} />;
}
