/** Share links: access keys with an expiry and a narrow policy, used through a short URL. */
import { admin } from "../../api/client";
import { config } from "../../session";

export type LinkKind = "object" | "folder" | "upload";

export interface LinkTarget {
  kind: LinkKind;
  bucket: string;
  /** The object key, or the prefix of a folder. */
  key: string;
  versionId?: string;
  description: string;
}

export interface SharedResource extends LinkTarget {
  expiration: string;
}

export interface ShareLink extends SharedResource {
  id: string;
  owner: string;
  enabled: boolean;
}

/** Returns the console's public URL, with a trailing slash. */
export function consoleUrl(): string {
  return config.value?.consoleUrl ?? new URL(".", location.href).href;
}

/** Creates a link. Its URL cannot be retrieved later. */
export async function createLink(target: LinkTarget, expiresSecs: number) {
  const json = { ...target, expiresSecs };
  const { token, expiration } = await admin<ShareLink & { token: string }>("POST", "share-links", {
    json,
  });
  return { url: `${consoleUrl()}s/${token}`, expiration };
}
