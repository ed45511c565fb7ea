import { Folder, FolderLock, Upload } from "lucide-preact";
import type { FolderRef } from "../../api/objects";
import { href } from "../../router";
import { may, session } from "../../session";
import { Button, Empty, ErrorNotice } from "../../ui";
import { displayName, folderHref } from "./paths";

/** Replaces a listing that was denied with what the user can do instead. */
export function DeniedFolder({ folder, error }: { folder: FolderRef; error: unknown }) {
  const below = (session.value?.locations ?? []).filter(
    ({ bucket, prefix }) =>
      bucket === folder.bucket && prefix !== folder.prefix && prefix.startsWith(folder.prefix),
  );
  if (below.length > 0) {
    const attempt = { action: "s3:ListBucket", bucket: folder.bucket, key: folder.prefix };
    const links = below.map((location) => (
      <Button key={location.prefix} icon={Folder} href={folderHref(location)}>
        {displayName(location.prefix, folder.prefix)}
      </Button>
    ));
    return (
      <Empty icon={FolderLock} title="You have access to parts of this folder" action={links}>
        Your policies do not allow listing all of it.{" "}
        <a href={href("identity/explain", attempt)}>Explain</a>
      </Empty>
    );
  }
  return (
    <>
      <ErrorNotice error={error} />
      {may("s3:PutObject", folder) ? (
        <Empty icon={Upload} title="You can still upload">
          Drop files or folders here. Your policies do not allow this listing.
        </Empty>
      ) : (
        may("s3:GetObject", folder) && (
          <Empty title="Your policies allow downloads by name only">
            Browsing needs s3:ListBucket, which the built-in readonly policy does not include.
          </Empty>
        )
      )}
    </>
  );
}
