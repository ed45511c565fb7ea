/** The signed-in user, and hints about what that user may do. */
import { type Signal, signal } from "@preact/signals";
import { admin, requestJson, sessionEvents } from "./api/client";
import { ignoreStatus } from "./api/error";
import { folderOf } from "./api/objects";
import { closeAllDialogs } from "./ui";

/** A bucket or prefix to which the user has some access. */
export interface LocationAccess {
  bucket: string;
  prefix: string;
  list: boolean;
  read: boolean;
  write: boolean;
  delete: boolean;
}

/** The response of `whoami`. */
export interface Session {
  user: string;
  displayName: string;
  provider: string;
  accessKey: string;
  expiration?: string;
  groups: string[];
  policies: string[];
  /** The actions that are allowed on the whole cluster. */
  actions: string[];
  locations: LocationAccess[];
  keyLifetimeMaxSecs: number;
  /** The longest retention that the deployment accepts, such as `90d`. */
  maxRetention: string | null;
  blocksPublicAccess: boolean;
  stateAgeSecs: number;
  hasQuorum: boolean;
  deploymentId: string;
  version: string;
}

export interface ConsoleConfig {
  ldap: boolean;
  oidc: { name: string; displayName: string }[];
  consoleUrl: string | null;
  serverUrl: string;
  region: string;
}

export const session = signal<Session | undefined>(undefined);
export const config = signal<ConsoleConfig | undefined>(undefined);
/** A message for the sign-in page about how the last session ended. */
export const sessionNotice = signal("");

function endSession(notice: string): void {
  closeAllDialogs();
  sessionNotice.value = notice;
  session.value = undefined;
}

sessionEvents.addEventListener("expired", () => {
  if (session.value) endSession("Your session has expired or was revoked. Sign in again.");
});

/** Loads the configuration and, if the browser has a valid cookie, the session. */
export async function loadSession(signal?: AbortSignal): Promise<void> {
  [config.value, session.value] = await Promise.all([
    requestJson<ConsoleConfig>("GET", "api/config", { signal }),
    admin<Session>("GET", "whoami", { signal }).catch(ignoreStatus(401)),
  ]);
}

export async function signIn(credentials: {
  username: string;
  password: string;
  method: string;
}): Promise<void> {
  await requestJson("POST", "api/session", { json: { ...credentials, pageUrl: location.href } });
  await loadSession();
  if (!session.value) {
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

/** The scope of new buckets, and of the user's own password, access keys and share links. */
export const OWN_ACCOUNT: Scope = {};

/** The actions that may succeed. Undefined while they load, and null if the request failed. */
type Hints = string[] | null | undefined;

const hintCache = new Map<string, { loadedFor?: Session; hints: Signal<Hints> }>();

/** Returns the hints of a scope. They load on first use, and again whenever the session does. */
function hintsOf({ bucket, key = "", prefix = folderOf(key) }: Scope): Hints {
  const current = session.value;
  if (!current || current.provider === "root") return null;
  const id = JSON.stringify([current.accessKey, bucket, prefix]);
  const entry = hintCache.get(id) ?? { hints: signal<Hints>(undefined) };
  if (entry.loadedFor !== current) {
    hintCache.set(id, { ...entry, loadedFor: current });
    admin<string[]>("GET", "access/hints", { query: { bucket, prefix } })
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
