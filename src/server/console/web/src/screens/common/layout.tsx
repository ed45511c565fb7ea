import { ArrowLeft } from "lucide-preact";
import type { ComponentChildren } from "preact";
import { visible } from "../../format";
import { IconButton, Status } from "../../ui";
import "./common.css";

/** The first line of a tab: what it shows, and its buttons. */
export function Intro({ text, children }: { text: string; children?: ComponentChildren }) {
  return (
    <div class="intro">
      <p class="muted">{text}</p>
      <div class="row">{children}</div>
    </div>
  );
}

/** The heading of one item's page, with a link back to its list. */
export function DetailHeading(props: {
  title: string;
  back: string;
  children?: ComponentChildren;
}) {
  return (
    <div class="intro">
      <div class="row">
        <IconButton icon={ArrowLeft} label="Back to the list" href={props.back} />
        <h2>{visible(props.title)}</h2>
      </div>
      <div class="row">{props.children}</div>
    </div>
  );
}

/** A setting or task: its explanation on the left, its controls on the right. */
export function Panel(props: {
  title: string;
  description: string;
  hidden?: boolean;
  children: ComponentChildren;
}) {
  if (props.hidden) return null;
  return (
    <section class="setting-panel" aria-label={props.title}>
      <div>
        <h2>{props.title}</h2>
        <p class="muted">{props.description}</p>
      </div>
      <div class="stack">{props.children}</div>
    </section>
  );
}

export function EnabledStatus({ enabled }: { enabled: boolean }) {
  return <Status tone={enabled ? "ok" : "neutral"}>{enabled ? "Enabled" : "Disabled"}</Status>;
}

export function capitalize(text: string): string {
  return text.charAt(0).toUpperCase() + text.slice(1);
}
