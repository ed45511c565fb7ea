import { BookOpen, CircleHelp, LogOut, Menu, Moon, Search, Sun, X } from "lucide-preact";
import { useState } from "preact/hooks";
import { admin } from "../api/client";
import { plural, visible } from "../format";
import { helpUrl, manualUrl } from "../manual";
import { allowedDestinations } from "../navigation";
import { href, navigate, route } from "../router";
import { session, signOut } from "../session";
import { activeUploads, pauseUploads } from "../transfers/queue";
import { confirmAction, IconButton, Logo, runAction } from "../ui";
import { hasUnsavedInput } from "../unsaved";
import { openPalette } from "./palette";
import { theme, toggleTheme } from "./theme";

/** An unresponsive cluster must not delay signing out for longer. */
const JOB_LIST_TIMEOUT_MS = 1500;

async function requestSignOut(): Promise<void> {
  const onSubmit = async () => {
    pauseUploads(activeUploads());
    await signOut();
    navigate(href(""), { isGuarded: false });
  };
  const count = activeUploads().length;
  const signal = AbortSignal.timeout(JOB_LIST_TIMEOUT_MS);
  const list = await admin("GET", "bulk-jobs", { signal }).catch(() => undefined);
  const stopped = [
    count > 0 && plural(count, "upload"),
    list?.jobs.some(({ state }) => state === "running") && "the running jobs of this session",
  ].filter(Boolean);
  const effects = [
    stopped.length > 0 && `stops ${stopped.join(" and ")}`,
    hasUnsavedInput() && "discards your unsaved changes",
  ].filter(Boolean);
  if (effects.length === 0) runAction(onSubmit);
  else
    confirmAction({
      title: "Sign out",
      message: `Signing out ${effects.join(", and ")}.`,
      submitLabel: "Sign out",
      onSubmit,
    });
}

/** The main navigation. On narrow screens it collapses into a bar with a menu button. */
export function Sidebar() {
  const [expanded, setExpanded] = useState(false);
  const [screen = ""] = route.value.path;
  const name = visible(session.value?.displayName || session.value?.user || "");
  const dark = theme.value === "dark";
  return (
    <header class={`sidebar ${expanded ? "expanded" : ""}`}>
      <button class="skip-link button" onClick={() => document.querySelector("main")?.focus()}>
        Skip to content
      </button>
      <div class="sidebar-top spread">
        <a class="brand" href={href("")}>
          <Logo />
          Sarsen
        </a>
        <IconButton
          icon={expanded ? X : Menu}
          label="Menu"
          aria-expanded={expanded}
          onClick={() => setExpanded(!expanded)}
        />
      </div>
      <nav aria-label="Main" onClick={() => setExpanded(false)}>
        <button class="sidebar-search" onClick={openPalette}>
          <Search />
          <span class="grow">Go to…</span>
          <kbd>Ctrl K</kbd>
        </button>
        {allowedDestinations().map(({ label, path, icon: Icon, includes }) => {
          const current = path.split("/")[0] === screen || includes?.includes(screen);
          return (
            <a key={path} href={href(path)} aria-current={current ? "page" : undefined}>
              <Icon />
              {label}
            </a>
          );
        })}
      </nav>
      <nav aria-label="Help" class="sidebar-help">
        <a href={helpUrl(route.value.path)} target="_blank">
          <CircleHelp />
          Help for this page
        </a>
        <a href={manualUrl()} target="_blank">
          <BookOpen />
          Manual
        </a>
      </nav>
      <div class="sidebar-user">
        <div class="grow">
          <div class="truncate" title={name}>
            {name}
          </div>
          <a class="small muted" href="licenses.txt" target="_blank">
            Licences
          </a>
        </div>
        <IconButton
          icon={dark ? Sun : Moon}
          label={dark ? "Use light theme" : "Use dark theme"}
          onClick={toggleTheme}
        />
        <IconButton icon={LogOut} label="Sign out" onClick={requestSignOut} />
      </div>
    </header>
  );
}
