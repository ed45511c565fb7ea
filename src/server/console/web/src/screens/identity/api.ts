/** The admin routes that several identity screens use. */

import { admin } from "../../api/client";
import type { Credentials } from "../common/secrets";
import type { Policy } from "../policy/document";

export interface UserInfo {
  status: string;
  /** Why an LDAP user is suspended. */
  suspension?: string;
  policyName?: string;
  memberOf?: string[];
  updatedAt: string;
}

export interface AccessKey {
  accessKey: string;
  parentUser: string;
  accountStatus: string;
  impliedPolicy: boolean;
  policy?: string;
  name?: string;
  description?: string;
  expiration?: string;
}

interface UserKeys {
  serviceAccounts: AccessKey[];
  stsKeys: AccessKey[];
}

export interface GroupInfo {
  name: string;
  status: string;
  members: string[];
  policy: string;
}

export interface PolicyEntities {
  groupMappings?: { group: string; policies: string[] }[];
  policyMappings?: { policy: string; users: string[]; groups: string[] }[];
}

/** Splits a comma-separated list of policies. */
export const splitNames = (names = "") => names.split(",").filter(Boolean);

/** Returns the realm of a user or group. Only external names contain `=`. */
export function realmOf(name: string): "builtin" | "ldap" | "openid" {
  if (/^openid(-[^=]*)?=/.test(name)) return "openid";
  return name.includes("=") ? "ldap" : "builtin";
}

export async function listUsers() {
  const users = await admin<Record<string, UserInfo>>("GET", "list-users");
  return Object.entries(users).map(([name, info]) => ({ name, ...info }));
}

export const listUserNames = async () => (await listUsers()).map((user) => user.name);
export const listGroups = () => admin<string[]>("GET", "groups");
export const listPolicies = () => admin<Record<string, Policy>>("GET", "list-canned-policies");
export const listPolicyNames = async () => Object.keys(await listPolicies());

/** Returns the policy attachments of built-in and LDAP users and groups. */
export async function listAttachments(): Promise<Required<PolicyEntities>> {
  const realms = await Promise.all(
    ["builtin", "ldap"].map((realm) =>
      admin<PolicyEntities>("GET", `idp/${realm}/policy-entities`),
    ),
  );
  return {
    groupMappings: realms.flatMap((realm) => realm.groupMappings ?? []),
    policyMappings: realms.flatMap((realm) => realm.policyMappings ?? []),
  };
}

/** Replaces the policies of a user or group atomically. */
export function setPolicies(kind: "user" | "group", name: string, policies: string[]) {
  const query = {
    userOrGroup: name,
    isGroup: String(kind === "group"),
    policyName: policies.join(","),
  };
  return admin("PUT", "set-user-or-group-policy", { query });
}

/** Applies a change to the current policies, which may differ from those that the page shows. */
export async function changePolicies(
  kind: "user" | "group",
  name: string,
  { added, removed }: { added: string[]; removed: string[] },
) {
  const current =
    kind === "user"
      ? (await admin<UserInfo>("GET", "user-info", { query: { accessKey: name } })).policyName
      : (await admin<GroupInfo>("GET", "group", { query: { group: name } })).policy;
  const kept = splitNames(current).filter((policy) => !removed.includes(policy));
  return setPolicies(kind, name, [...new Set([...kept, ...added])]);
}

/** Adds members to a group, and creates it if necessary. */
export function addMembers(group: string, members: string[]) {
  return admin("PUT", "update-group-members", { json: { group, members } });
}

/** Removes members from a group. An empty list deletes the group instead. */
export function removeMembers(group: string, members: string[]) {
  return admin("PUT", "update-group-members", { json: { group, members, isRemove: true } });
}

/** Lists the access keys or sessions of all users in all realms. */
export async function listAllKeys(listType: "svcacc-only" | "sts-only"): Promise<AccessKey[]> {
  const options = { query: { all: "true", listType } };
  const [builtin, ldap, oidc] = await Promise.all([
    admin<Record<string, UserKeys>>("GET", "list-access-keys-bulk", options),
    admin<Record<string, UserKeys>>("GET", "idp/ldap/list-access-keys-bulk", options),
    admin<{ users: UserKeys[] }[]>("GET", "idp/openid/list-access-keys-bulk", options),
  ]);
  const users = [
    ...Object.values(builtin),
    ...Object.values(ldap),
    ...oidc.flatMap((provider) => provider.users),
  ];
  return users.flatMap((keys) => [...keys.serviceAccounts, ...keys.stsKeys]);
}

/** Lists the access keys of one user, by default the signed-in one. */
export async function listKeys(user?: string): Promise<AccessKey[]> {
  return (
    await admin<{ accounts: AccessKey[] }>("GET", "list-service-accounts", { query: { user } })
  ).accounts;
}

export async function createKey(json: {
  targetUser?: string;
  name: string;
  description?: string;
  expiration?: string;
  policy?: Policy;
}) {
  return (await admin<{ credentials: Credentials }>("PUT", "add-service-account", { json }))
    .credentials;
}
