/** Share links: access keys with an expiry and a narrow policy, used through a short URL. */
import { admin } from "../../api/client";
import type { CreateLinkRequest } from "../../api/schema";
import { config } from "../../session";

/** Returns the console's public URL, with a trailing slash. */
export function consoleUrl(): string {
  return config.value?.consoleUrl ?? new URL(".", location.href).href;
}

/** Creates a link. Its URL cannot be retrieved later. */
export async function createLink(target: CreateLinkRequest, expiresSecs: number) {
  const json = { ...target, expiresSecs, mustExist: true };
  const { token, expiration } = await admin("POST", "share-links", {
    json,
  });
  return { url: `${consoleUrl()}s/${token}`, expiration };
}
