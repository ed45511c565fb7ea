import { Upload } from "lucide-preact";
import { useLayoutEffect, useState } from "preact/hooks";
import type { FolderRef } from "../api/objects";
import { visible } from "../format";
import { Empty, runAction } from "../ui";
import { pickFiles, readDropped } from "./files";
import { enqueueUploads } from "./queue";

/** Opens the file picker and uploads the selection. */
export async function pickAndUpload(
  target: FolderRef,
  options?: { folder: boolean },
): Promise<void> {
  enqueueUploads(target, await pickFiles(options));
}

/** While mounted, uploads files that are dropped anywhere in the window. */
export function DropTarget({ folder }: { folder: FolderRef }) {
  const [dragging, setDragging] = useState(false);
  useLayoutEffect(() => {
    const controller = new AbortController();
    const onDrag = (event: DragEvent) => {
      const { type, dataTransfer, relatedTarget } = event;
      if (!dataTransfer?.types.includes("Files")) return;
      event.preventDefault();
      setDragging(type === "dragover" || (type === "dragleave" && relatedTarget !== null));
      if (type === "drop") {
        runAction(async () => enqueueUploads(folder, await readDropped(dataTransfer)));
      }
    };
    for (const type of ["dragover", "dragleave", "drop"] as const) {
      addEventListener(type, onDrag, { signal: controller.signal });
    }
    return () => controller.abort();
  }, [folder.bucket, folder.prefix, folder.link]);

  if (!dragging) return null;
  return (
    <div class="drop-target">
      <Empty icon={Upload} title="Drop to upload">
        {folder.bucket}/{visible(folder.prefix)}
      </Empty>
    </div>
  );
}
