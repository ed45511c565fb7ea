/** The command palette (Ctrl-K): pages, buckets, object paths, users and common actions. */
import { useEffect, useLayoutEffect, useState } from "preact/hooks";
import { admin } from "../api/client";
import { visible } from "../format";
import { may } from "../session";
import { Dialog, Empty, openDialog, useCloseDialog, useQuery } from "../ui";
import { type Command, findCommands } from "./commands";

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

async function loadUserNames(signal: AbortSignal): Promise<string[]> {
  if (!may("admin:ListUsers") || !may("admin:GetUser")) return [];
  return Object.keys(await admin("GET", "list-users", { signal }));
}

function Palette() {
  const close = useCloseDialog();
  const [{ text, active }, setState] = useState({ text: "", active: 0 });
  const commands = findCommands(text, useQuery(loadUserNames, []).data ?? []);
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
        placeholder="Page, action, user, bucket, or a path such as photos/2026/"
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
