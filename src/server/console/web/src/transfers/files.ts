/** Selection of local files, by the file picker or by drag and drop. */

export interface LocalFile {
  file: File;
  /** The path from the selected folder, including that folder's name. */
  path: string;
}

/** Opens the file picker. Resolves to an empty list if the user cancels. */
export function pickFiles({ folder = false } = {}): Promise<LocalFile[]> {
  const input = document.createElement("input");
  Object.assign(input, { type: "file", multiple: true, webkitdirectory: folder, hidden: true });
  document.body.append(input);
  return new Promise((resolve) => {
    input.onchange = input.oncancel = () => {
      resolve(
        [...(input.files ?? [])].map((file) => ({
          file,
          // Chromium turns backslashes into slashes in the path, but not in the name.
          path: file.webkitRelativePath.slice(0, -file.name.length) + file.name,
        })),
      );
      input.remove();
    };
    input.click();
  });
}

/** Returns the dropped files and the contents of the dropped folders. */
export async function readDropped({ items }: DataTransfer): Promise<LocalFile[]> {
  // The items become invalid at the first `await`.
  const dropped = [...items].map((item) => item.webkitGetAsEntry() ?? item.getAsFile());
  const files: LocalFile[] = [];
  for (const item of dropped) {
    if (item instanceof File) files.push({ file: item, path: item.name });
    else if (item) await collectFiles(item, files);
  }
  return files;
}

async function collectFiles(entry: FileSystemEntry, files: LocalFile[]): Promise<void> {
  if (entry.isFile) {
    const file = await new Promise<File>((resolve, reject) =>
      (entry as FileSystemFileEntry).file(resolve, reject),
    );
    files.push({ file, path: entry.fullPath.slice(1) });
    return;
  }
  const reader = (entry as FileSystemDirectoryEntry).createReader();
  // Chromium returns at most 100 entries per call.
  for (;;) {
    const batch = await new Promise<FileSystemEntry[]>((resolve, reject) =>
      reader.readEntries(resolve, reject),
    );
    if (batch.length === 0) return;
    for (const child of batch) await collectFiles(child, files);
  }
}
