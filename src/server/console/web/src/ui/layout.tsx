import type { ComponentChildren } from "preact";
import { useEffect, useRef } from "preact/hooks";
import { formatDate } from "../format";

export function useDocumentTitle(title: string): void {
  useEffect(() => {
    document.title = `${title} · Sarsen`;
  }, [title]);
}

interface PageProps {
  title: string;
  subtitle?: ComponentChildren;
  actions?: ComponentChildren;
  tabs?: ComponentChildren;
  children?: ComponentChildren;
}

export function Page({ title, subtitle, actions, tabs, children }: PageProps) {
  useDocumentTitle(title);
  return (
    <div class="page stack">
      <header class="page-header">
        <div>
          <h1>{title}</h1>
          {subtitle && <div class="muted">{subtitle}</div>}
        </div>
        {actions && <div class="row">{actions}</div>}
      </header>
      {tabs}
      {children}
    </div>
  );
}

/** Links to the sibling views of a page. */
export function Tabs({
  label,
  items,
}: {
  label: string;
  items: { label: string; href: string; active: boolean }[];
}) {
  const nav = useRef<HTMLElement>(null);
  const active = items.findIndex((item) => item.active);
  useEffect(() => {
    nav.current?.children[active]?.scrollIntoView({ block: "nearest", inline: "center" });
  }, [active]);
  return (
    <nav ref={nav} class="tabs" aria-label={label}>
      {items.map((item) => (
        <a key={item.label} href={item.href} aria-current={item.active ? "page" : undefined}>
          {item.label}
        </a>
      ))}
    </nav>
  );
}

interface CardProps {
  title?: ComponentChildren;
  description?: ComponentChildren;
  actions?: ComponentChildren;
  /** Removes the padding, so that a table reaches the edges. */
  flush?: boolean;
  children?: ComponentChildren;
}

export function Card({ title, description, actions, flush, children }: CardProps) {
  return (
    <section class="card">
      {(title || actions) && (
        <header class="card-header">
          <div>
            {title && <h2>{title}</h2>}
            {description && <div class="muted">{description}</div>}
          </div>
          {actions && <div class="row">{actions}</div>}
        </header>
      )}
      {children && <div class={flush ? "card-flush" : "card-body stack"}>{children}</div>}
    </section>
  );
}

export function Stat({
  label,
  value,
  hint,
}: {
  label: string;
  value: ComponentChildren;
  hint?: ComponentChildren;
}) {
  return (
    <div class="stat">
      <div class="small muted">{label}</div>
      <div class="stat-value">{value}</div>
      {hint && <div class="small muted">{hint}</div>}
    </div>
  );
}

/** A list of named values. Omits those that are empty. */
export function Facts({ items }: { items: (readonly [string, ComponentChildren])[] }) {
  return (
    <dl class="facts">
      {items
        .filter(([, value]) => value || value === 0)
        .map(([name, value]) => (
          <div key={name}>
            <dt>{name}</dt>
            <dd>{value}</dd>
          </div>
        ))}
    </dl>
  );
}

/** A local time, with the exact UTC time as its tooltip. */
export function Time({ value, exact }: { value?: Date | string | number | null; exact?: boolean }) {
  const text = value && formatDate(value, { exact });
  if (!text) return null;
  const utc = new Date(value).toISOString();
  return (
    <time dateTime={utc} title={utc}>
      {text}
    </time>
  );
}
