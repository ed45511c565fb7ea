/** The entries of the command palette. */
import { Database, Folder, type LucideIcon, Plus, Settings, SunMoon, User } from "lucide-preact";
import type { VNode } from "preact";
import { containsText } from "../format";
import { allowedDestinations, allowedTabs, type Tab, TABS } from "../navigation";
import { href, navigate, route } from "../router";
import { CreateBucketDialog } from "../screens/home/create-bucket";
import { folderHref, pathHref } from "../screens/objects/paths";
import { may, OWN_ACCOUNT, session } from "../session";
import { openDialog, showError } from "../ui";
import { toggleTheme } from "./theme";

const MAX_RESULTS = 50;
/** Each bucket whose settings are listed needs a request for its permissions. */
const MAX_SETTINGS_BUCKETS = 5;

export interface Command {
  label: string;
  group: string;
  keywords?: string;
  icon: LucideIcon;
  run: () => void;
}

const open = (url: string) => () => navigate(url);

function pageCommands(): Command[] {
  return allowedDestinations().flatMap(({ label, path, icon }) => [
    { label, group: "Page", icon, run: open(href(path)) },
    ...allowedTabs(path).map((tab) => ({
      ...tab,
      group: label,
      icon,
      run: open(href(`${path}/${tab.id}`)),
    })),
  ]);
}

function actionCommands(): Command[] {
  const create = (noun: string, run: () => void) => ({
    label: `Create ${noun}`,
    group: "Action",
    keywords: "add new",
    icon: Plus,
    run,
  });
  const dialog = (load: () => Promise<(props: {}) => VNode>) => () =>
    load().then((Dialog) => openDialog(<Dialog />), showError);
  const identity = () => import("../screens/identity");
  return [
    may("s3:CreateBucket", OWN_ACCOUNT) &&
      create("bucket", () => openDialog(<CreateBucketDialog />)),
    may("admin:CreateUser") &&
      create(
        "user",
        dialog(async () => (await identity()).CreateUserDialog),
      ),
    may("admin:AddUserToGroup") &&
      create(
        "group",
        dialog(async () => (await identity()).CreateGroupDialog),
      ),
    may("admin:CreatePolicy") && create("policy", open(href("identity/policies/new"))),
    may("admin:CreateServiceAccount", OWN_ACCOUNT) &&
      create(
        "access key",
        dialog(async () => (await identity()).KeyDialog),
      ),
    { label: "Switch theme", group: "Action", icon: SunMoon, run: toggleTheme },
  ].filter((command) => command !== false);
}

/** Returns the settings tabs of the first buckets that have a match, starting with the open one. */
function bucketTabCommands(matches: (command: Command) => boolean): Command[] {
  const toCommand = (bucket: string) => (tab: Tab) => ({
    ...tab,
    group: bucket,
    icon: Settings,
    run: open(href(`bucket/${tab.id}`, { bucket })),
  });
  const locations = session.value?.locations ?? [];
  const names = new Set([route.value.query.bucket ?? "", ...locations.map(({ bucket }) => bucket)]);
  return [...names]
    .filter((bucket) => bucket && TABS.bucket.map(toCommand(bucket)).some(matches))
    .slice(0, MAX_SETTINGS_BUCKETS)
    .flatMap((bucket) => allowedTabs("bucket", { bucket }).map(toCommand(bucket)));
}

/** Returns the entries that contain every word of `text`. Matches in the label come first. */
export function findCommands(text: string, users: string[]): Command[] {
  const words = text.split(" ").filter(Boolean);
  const contains = (candidate: string) => words.every((word) => containsText(candidate, word));
  const matches = ({ label, group, keywords = "" }: Command) =>
    contains(`${label} ${group} ${keywords}`);
  const commands = [
    ...pageCommands(),
    ...actionCommands(),
    ...(session.value?.locations ?? []).map(({ bucket, prefix }) => ({
      label: prefix ? `${bucket}/${prefix}` : bucket,
      group: "Bucket",
      icon: Database,
      run: open(folderHref({ bucket, prefix })),
    })),
    ...(words.length > 0 ? bucketTabCommands(matches) : []),
    ...users.map((name) => ({
      label: name,
      group: "User",
      icon: User,
      run: open(href("identity/users", { name })),
    })),
  ]
    .filter(matches)
    .sort((a, b) => Number(contains(b.label)) - Number(contains(a.label)));
  if (text.includes("/")) {
    commands.unshift({ label: text, group: "Path", icon: Folder, run: open(pathHref(text)) });
  }
  return commands.slice(0, MAX_RESULTS);
}
