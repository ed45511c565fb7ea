/** The signed-in user, and hints about what that user may do. */
import { computed, type Signal, signal } from "@preact/signals";
import { admin, requestJson, serverWarning, sessionEvents } from "./api/client";
import { ignoreStatus, reader } from "./api/error";
import { folderOf } from "./api/objects";
import type { CallerInfo } from "./api/schema";
import { cancelNavigation } from "./router";
import { closeAllDialogs, refreshQueries } from "./ui";
import { hasUnsavedInput } from "./unsaved";

export interface ConsoleConfig {
  ldap: boolean;
  oidc: { name: string; displayName: string }[];
  consoleUrl: string | null;
  serverUrl: string;
  region: string;
}

export const session = signal<CallerInfo | undefined>(undefined);
export const config = signal<ConsoleConfig | undefined>(undefined);
/** A message for the sign-in page about how the last session ended. */
export const sessionNotice = signal("");
/** Set once the user has removed the node that serves this page. `others` are the remaining nodes. */
export const nodeRemoval = signal<{ node: string; others: string[] } | undefined>(undefined);
/** Whether the session has ended, but its view is kept behind the sign-in page for its input. */
export const isSuspended = signal(false);

const userId = computed(() => identify(session.value));

const EXPIRED_NOTICE = "Your session has expired or was revoked. Sign in again.";

/** Calls `clear` now and whenever the user changes, for data that outlives the views. */
export function onUserChange(clear: () => void): void {
  userId.subscribe(clear);
}

function dismissMessages(): void {
  closeAllDialogs();
  cancelNavigation();
  serverWarning.value = "";
}

function endSession(notice: string): void {
  dismissMessages();
  sessionNotice.value = notice;
  session.value = undefined;
  isSuspended.value = false;
}

sessionEvents.addEventListener("expired", () => {
  if (!session.value) return;
  if (!hasUnsavedInput()) return endSession(EXPIRED_NOTICE);
  sessionNotice.value = `${EXPIRED_NOTICE} Your unsaved changes are kept in this tab. For single sign-on, use another tab.`;
  isSuspended.value = true;
});

/** Loads the configuration and, if the browser has a valid cookie, the session. */
export async function loadSession(signal?: AbortSignal): Promise<void> {
  const [loadedConfig, caller] = await Promise.all([
    requestJson<ConsoleConfig>("GET", "api/config", { signal }),
    admin("GET", "whoami", { signal }).catch(ignoreStatus(401)),
  ]);
  config.value = loadedConfig;
  if (isSuspended.value && !caller) return;
  if (identify(caller) !== userId.value) dismissMessages();
  else if (isSuspended.value) refreshQueries();
  session.value = caller;
  isSuspended.value = false;
  reader.role = may("admin:AttachUserOrGroupPolicy") ? "administrator" : "user";
}

/** Returns the same text for all sessions of one user. */
export function identify(caller?: CallerInfo): string {
  return JSON.stringify([caller?.provider, caller?.user]);
}

export async function signIn(credentials: {
  username: string;
  password: string;
  method: string;
}): Promise<void> {
  await requestJson("POST", "api/session", { json: { ...credentials, pageUrl: location.href } });
  await loadSession();
  if (!session.value || isSuspended.value) {
    throw new Error("The browser did not keep the session cookie. Allow cookies for this site.");
  }
}

export async function signOut(): Promise<void> {
  try {
    await requestJson("DELETE", "api/session").catch(ignoreStatus(401));
    endSession("");
  } catch (error) {
    // The gateway clears the cookie even if it cannot revoke the session. A proxy does not.
    const remaining = await requestJson<object>("GET", "api/session").catch(ignoreStatus(401));
    if (remaining) throw error;
    endSession("This browser is signed out, but the cluster could not revoke the session.");
  }
}

export function s3Endpoint(): string {
  return config.value?.serverUrl ?? "";
}

/** A bucket, one of its folders, or the folder of an object. */
export interface Scope {
  bucket?: string;
  prefix?: string;
  key?: string;
}

/** The scope of new buckets, master keys, and the user's own password, access keys and links. */
export const OWN_ACCOUNT: Scope = {};

/** The actions that may succeed. Undefined while they load, and null if the request failed. */
type Hints = string[] | null | undefined;

const hintCache = new Map<string, { loadedFor?: CallerInfo; hints: Signal<Hints> }>();

/** Returns the hints of a scope. They load on first use, and again whenever the session does. */
function hintsOf({ bucket, key = "", prefix = folderOf(key) }: Scope): Hints {
  const current = session.value;
  if (!current || current.provider === "root") return null;
  const id = JSON.stringify([identify(current), bucket, prefix]);
  const entry = hintCache.get(id) ?? { hints: signal<Hints>(undefined) };
  if (entry.loadedFor !== current) {
    hintCache.set(id, { ...entry, loadedFor: current });
    admin("GET", "access/hints", { query: { bucket, prefix } })
      .catch(() => null)
      .then((hints) => (entry.hints.value = hints));
  }
  return entry.hints.value;
}

/** Returns whether the results of `may` for a scope are still provisional. */
export function isLoadingHints(scope: Scope): boolean {
  return hintsOf(scope) === undefined;
}

/**
 * Returns whether to offer an action, on the whole cluster or in a scope. A component that calls
 * this renders again when the result changes. If the hints fail to load, everything is offered.
 */
export function may(action: string, scope?: Scope): boolean {
  const hints = scope && hintsOf(scope);
  return hints === null || (hints ?? session.value?.actions ?? []).includes(action);
}

/** Returns whether to offer any of several actions. */
export function mayAny(actions: readonly string[], scope?: Scope): boolean {
  return actions.some((action) => may(action, scope));
}
