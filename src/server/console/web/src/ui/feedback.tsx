/** Indicators of state. A colour always comes with a shape and a word. */
import {
  CircleCheck,
  CircleDashed,
  Info,
  LoaderCircle,
  type LucideIcon,
  OctagonX,
  TriangleAlert,
} from "lucide-preact";
import type { ComponentChildren } from "preact";
import { ApiError, errorMessage, suggestRemedy } from "../api/error";
import { href, route } from "../router";
import { hasUnsubmittedInput } from "../unsaved";
import { Button } from "./button";
import { closeAllDialogs } from "./dialog";

export type Tone = "ok" | "warning" | "danger" | "info" | "neutral";

const TONE_ICONS = {
  ok: CircleCheck,
  warning: TriangleAlert,
  danger: OctagonX,
  info: Info,
  neutral: CircleDashed,
};

export function Status({ tone, children }: { tone: Tone; children: ComponentChildren }) {
  const Icon = TONE_ICONS[tone];
  return (
    <span class={`status tone-${tone}`}>
      <Icon />
      {children}
    </span>
  );
}

export function Badge({ children }: { children: ComponentChildren }) {
  return <span class="badge">{children}</span>;
}

interface NoticeProps {
  tone: Tone;
  title?: string;
  actions?: ComponentChildren;
  children?: ComponentChildren;
}

export function Notice({ tone, title, actions, children }: NoticeProps) {
  const Icon = TONE_ICONS[tone];
  return (
    <div class={`notice tone-${tone}`}>
      <Icon />
      <div class="grow">
        {title && <strong class="notice-title">{title}</strong>}
        {children}
      </div>
      {actions}
    </div>
  );
}

/** Shows the cause of an error, the next step and the request ID. */
export function ErrorNotice({
  error,
  title,
  retry,
}: {
  error: unknown;
  title?: string;
  retry?: () => void;
}) {
  const response = error instanceof ApiError ? error : undefined;
  const denied = response?.code === "AccessDenied";
  // Explain needs the action, which admin errors lack, and a session, which a share link lacks.
  const action =
    denied && response.attempt && route.value.path[0] !== "shared" ? (
      <Button
        href={href("identity/explain", { ...response.attempt })}
        onClick={() => hasUnsubmittedInput() || closeAllDialogs()}
      >
        Explain
      </Button>
    ) : (
      retry && <Button onClick={retry}>Retry</Button>
    );
  return (
    <div role="alert">
      <Notice tone={denied ? "warning" : "danger"} title={title} actions={action}>
        <p>
          {errorMessage(error)} {response && suggestRemedy(response)}
        </p>
        {response?.requestId && (
          <p class="small muted">
            {response.code} · Request ID {response.requestId}
          </p>
        )}
      </Notice>
    </div>
  );
}

export function Loading() {
  return (
    <div class="loading" aria-busy="true">
      <LoaderCircle class="spin" />
      Loading…
    </div>
  );
}

interface EmptyProps {
  icon?: LucideIcon;
  title: string;
  action?: ComponentChildren;
  children?: ComponentChildren;
}

export function Empty({ icon: Icon, title, action, children }: EmptyProps) {
  return (
    <div class="empty">
      {Icon && (
        <span class="empty-icon">
          <Icon />
        </span>
      )}
      <strong>{title}</strong>
      {children && <p class="muted">{children}</p>}
      {action && <div class="row">{action}</div>}
    </div>
  );
}

export function Meter({
  label,
  value,
  max,
  tone = "info",
}: {
  label: string;
  value: number;
  max: number;
  tone?: Tone;
}) {
  const percent = max > 0 ? Math.min(100, (100 * value) / max) : 0;
  return (
    <div
      class={`meter tone-${tone}`}
      role="progressbar"
      aria-label={label}
      aria-valuenow={Math.round(percent)}
    >
      <div style={{ width: `${percent}%` }} />
    </div>
  );
}
