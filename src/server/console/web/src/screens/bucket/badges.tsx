import { admin } from "../../api/client";
import type { BucketDetails } from "../../api/schema";
import { Badge, Status, useQuery } from "../../ui";

/** The settings that determine who can read a bucket's objects, and what happens to them. */
export function BucketBadges({ details }: { details?: BucketDetails }) {
  if (!details) return null;
  return (
    <>
      {details.public && (
        <Status tone={details.public === "write" ? "warning" : "info"}>
          {details.public === "objects" ? "Objects can be public" : `Public ${details.public}`}
        </Status>
      )}
      {details.versioning && <Badge>Versioned</Badge>}
      {details.versioningSuspended && <Badge>Versioning suspended</Badge>}
      {details.locking && <Badge>Object lock</Badge>}
      {details.lifecycle && <Badge>Lifecycle</Badge>}
      {details.replication && <Badge>Replication</Badge>}
    </>
  );
}

/** The badges for a page header, if the user has access to the whole bucket. */
export function HeaderBadges({ bucket }: { bucket: string }) {
  const { data } = useQuery((signal) => admin("GET", "accountinfo", { signal }), [bucket]);
  return <BucketBadges details={data?.Buckets.find(({ name }) => name === bucket)?.details} />;
}
