/**
 * Downloads, which the browser streams to disk.
 *
 * A browser does not show why a download failed, so each is first probed from the page.
 */
import { request } from "../../api/client";
import { downloadUrl, type FolderRef, headObject, type ObjectRef, zipUrl } from "../../api/objects";
import { showError, startDownload, toast } from "../../ui";

/** Proxies commonly reject request lines of more than 8 KiB. */
const MAX_URL_LENGTH = 7500;

export function downloadObject(object: ObjectRef): Promise<void> {
  return headObject(object).then(() => startDownload(downloadUrl(object)), showError);
}

/** Downloads a folder, or the given keys and prefixes in it, as a ZIP archive. */
export async function downloadArchive(folder: FolderRef, keys?: string[]): Promise<void> {
  const url = zipUrl(folder, keys);
  try {
    if (url.length > MAX_URL_LENGTH) {
      throw new Error(
        "Too many items for one archive. Select fewer, or download the whole folder.",
      );
    }
    toast("Archive requested");
    await (await request("GET", url)).body?.cancel();
    startDownload(url);
  } catch (error) {
    showError(error);
  }
}
