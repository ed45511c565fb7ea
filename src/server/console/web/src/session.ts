/** The signed-in user, and hints about what that user may do. */
import { signal } from "@preact/signals";
import { admin, requestJson, sessionEvents } from "./api/client";
import { ignoreStatus } from "./api/error";
import { closeAllDialogs, useQuery } from "./ui";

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

/** Returns whether the user may perform an action that concerns no particular bucket. */
export function may(action: string): boolean {
  return session.value?.actions.includes(action) ?? false;
}

/** Returns whether to offer an action. True until the server has responded: it is only a hint. */
export function useMay(action: string, bucket?: string): boolean {
  const { data } = useQuery(
    async (signal) => {
      if (!bucket) return undefined;
      const json = { checks: [{ action, bucket }] };
      return admin<{ allowed: boolean[] }>("POST", "access/check", { json, signal });
    },
    [action, bucket],
  );
  return bucket ? (data?.allowed[0] ?? true) : may(action);
}
