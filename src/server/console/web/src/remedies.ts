/** Translates the server's remedies, which are written for the command line, for the console. */

const FIELDS: [RegExp, string][] = [
  [/pass --width (\d+)/, 'set "New width" to $1'],
  [/with --width (\d+)/, 'with "New width" set to $1'],
  [/--parity needs a new --width/, '"Parity" needs a "New width"'],
  [/set `storage_class standard`/, 'set "Standard parity" under Settings'],
  [/--drain and --undrain/, '"Drain" and "Undrain"'],
  [/repeat `apply --drain`/, "drain it again"],
  [/with `sarsen admin layout apply --label`/, 'in the "Labels" of a plan'],
  [/pass --address/, 'fill in "Address of this server"'],
  [/(omit|without) --address/, '$1 "Address of this server"'],
  [
    /pass --force(?= if it is destroyed)|remove (it|them) with --force/,
    'use "Remove as destroyed"',
  ],
  [/--force(?= is only for destroyed)/, '"Remove as destroyed"'],
  // The reader may be the administrator.
  [/ask an administrator to raise/, "raise the deployment's setting"],
  [/run the command with the sarsen client and --yes/, "open this dialog again"],
];

/** Replaces the flags in a message with the controls that have the same effect. */
export function nameFields(message: string): string {
  return FIELDS.reduce((text, [flag, field]) => text.replace(flag, field), message);
}

const SCREENS: Record<string, string | undefined> = {
  config: "settings/general",
  damage: "cluster/heal",
  event: "settings/events",
  heal: "cluster/heal",
  jobs: "activity/background",
  layout: "cluster/layout",
  node: "cluster/nodes",
  root: "settings/security",
  secret: "settings/security",
  standby: "settings/standby",
  trace: "activity/trace",
  update: "cluster/update",
};

/** Returns the route of the screen for the first command in a remedy, if there is one. */
export function screenOf(remedy: string): string | undefined {
  return SCREENS[/`sarsen (?:admin )?([a-z-]+)/.exec(remedy)?.[1] ?? ""];
}
