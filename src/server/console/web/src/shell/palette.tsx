/** The command palette (Ctrl-K): pages, buckets, object paths and common actions. */
import { Database, Folder, type LucideIcon, Plus, SunMoon } from "lucide-preact";
import { useEffect, useLayoutEffect, useState } from "preact/hooks";
import { visible } from "../format";
import { allowedDestinations, allowedTabs } from "../navigation";
import { href, navigate } from "../router";
import { CreateBucketDialog } from "../screens/home/create-bucket";
import { folderHref, pathHref } from "../screens/objects/paths";
import { session } from "../session";
import { Dialog, Empty, openDialog, useCloseDialog } from "../ui";
import { toggleTheme } from "./theme";

const MAX_RESULTS = 50;

interface Command {
  label: string;
  group: string;
  icon: LucideIcon;
  run: () => void;
}

export function openPalette(): void {
  if (!document.querySelector("dialog[open]")) openDialog(<Palette />);
}

export function usePaletteShortcut(): void {
  useLayoutEffect(() => {
    const onKeyDown = (event: KeyboardEvent) => {
      if (event.key !== "k" || !(event.ctrlKey || event.metaKey)) return;
      event.preventDefault();
      openPalette();
    };
    addEventListener("keydown", onKeyDown);
    return () => removeEventListener("keydown", onKeyDown);
  }, []);
}

function findCommands(text: string): Command[] {
  const open = (url: string) => () => navigate(url);
  const commands: Command[] = [
    ...allowedDestinations().flatMap(({ label, path, icon }) => [
      { label, group: "Page", icon, run: open(href(path)) },
      ...allowedTabs(path).map((tab) => ({
        label: tab.label,
        group: label,
        icon,
        run: open(href(`${path}/${tab.id}`)),
      })),
    ]),
    {
      label: "Create bucket",
      group: "Action",
      icon: Plus,
      run: () => openDialog(<CreateBucketDialog />),
    },
    { label: "Switch theme", group: "Action", icon: SunMoon, run: toggleTheme },
    ...(session.value?.locations ?? []).map(({ bucket, prefix }) => ({
      label: prefix ? `${bucket}/${prefix}` : bucket,
      group: "Bucket",
      icon: Database,
      run: open(folderHref({ bucket, prefix })),
    })),
  ];
  const matches = commands.filter(({ label }) =>
    label.toLowerCase().includes(text.trim().toLowerCase()),
  );
  if (text.includes("/")) {
    matches.unshift({ label: text, group: "Path", icon: Folder, run: open(pathHref(text)) });
  }
  return matches.slice(0, MAX_RESULTS);
}

function Palette() {
  const close = useCloseDialog();
  const [{ text, active }, setState] = useState({ text: "", active: 0 });
  const commands = findCommands(text);
  useEffect(() => {
    document.getElementById(`command-${active}`)?.scrollIntoView({ block: "nearest" });
  }, [active]);

  const run = (command: Command) => {
    close();
    command.run();
  };
  const onKeyDown = (event: KeyboardEvent) => {
    const step = { ArrowDown: 1, ArrowUp: commands.length - 1 }[event.key];
    const command = commands[active];
    if (!command || !(step || event.key === "Enter")) return;
    event.preventDefault();
    if (step) setState({ text, active: (active + step) % commands.length });
    else run(command);
  };
  return (
    <Dialog title="Go to">
      <input
        type="text"
        role="combobox"
        aria-label="Page, bucket or path"
        placeholder="Page, bucket, or a path such as photos/2026/"
        aria-controls="commands"
        aria-expanded={commands.length > 0}
        aria-activedescendant={commands.length > 0 ? `command-${active}` : undefined}
        value={text}
        onInput={(event) => setState({ text: event.currentTarget.value, active: 0 })}
        onKeyDown={onKeyDown}
      />
      <div
        id="commands"
        class="palette"
        role="listbox"
        aria-label="Results"
        hidden={commands.length === 0}
      >
        {commands.map((command, index) => (
          <div
            id={`command-${index}`}
            class="icon-label"
            role="option"
            aria-selected={index === active}
            onClick={() => run(command)}
          >
            <command.icon />
            <span class="grow truncate">{visible(command.label)}</span>
            <span class="small muted">{command.group}</span>
          </div>
        ))}
      </div>
      {commands.length === 0 && <Empty title="No matches" />}
    </Dialog>
  );
}
