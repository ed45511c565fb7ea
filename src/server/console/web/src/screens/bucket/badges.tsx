import { signal as createSignal } from "@preact/signals";
import { admin } from "../../api/client";
import type { AccountBucket, BucketDetails } from "../../api/schema";
import { onUserChange } from "../../session";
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

const buckets = createSignal<AccountBucket[] | undefined>(undefined);
onUserChange(() => (buckets.value = undefined));

/** Returns what `HeaderBadges` has loaded, for hiding the controls that a bucket's state rules out. */
export function detailsOf(bucket: string): BucketDetails | undefined {
  return buckets.value?.find(({ name }) => name === bucket)?.details;
}

/** Returns whether the user gets no details of a bucket, as with access to only some of its keys. */
export function lacksDetails(bucket: string): boolean {
  return buckets.value !== undefined && !detailsOf(bucket);
}

/** Returns whether a bucket is known to have no earlier versions or delete markers. */
export function wasNeverVersioned(bucket: string): boolean {
  const details = detailsOf(bucket);
  return details !== undefined && !details.versioning && !details.versioningSuspended;
}

/** The badges for a page header, if the user has access to the whole bucket. */
export function HeaderBadges({ bucket }: { bucket: string }) {
  useQuery(
    async (signal) => {
      try {
        buckets.value = (await admin("GET", "accountinfo", { signal })).Buckets;
      } catch {
        if (!signal.aborted) buckets.value = [];
      }
    },
    [bucket],
  );
  return <BucketBadges details={detailsOf(bucket)} />;
}
