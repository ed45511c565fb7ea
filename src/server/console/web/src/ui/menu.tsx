import { Ellipsis, type LucideIcon } from "lucide-preact";
import { useLayoutEffect, useRef, useState } from "preact/hooks";

export interface MenuItem {
  label: string;
  icon?: LucideIcon;
  danger?: boolean;
  hidden?: boolean;
  onSelect: () => unknown;
}

const MARGIN_PX = 4;

/** A button that opens a list of actions. Omits items that are hidden, `false` or undefined. */
export function Menu({ label, items }: { label: string; items: (MenuItem | false | undefined)[] }) {
  const [open, setOpen] = useState(false);
  const trigger = useRef<HTMLButtonElement>(null);
  const popover = useRef<HTMLDivElement>(null);
  const shown = items.filter((item): item is MenuItem => Boolean(item && !item.hidden));

  useLayoutEffect(() => {
    if (!trigger.current || !popover.current) return;
    trigger.current.popoverTargetElement = popover.current;
    if (!open) return;
    placeNextTo(popover.current, trigger.current.getBoundingClientRect());
    popover.current.querySelector("button")?.focus();
  }, [open, shown.length]);
  if (shown.length === 0) return null;

  const select = (item: MenuItem) => {
    popover.current?.hidePopover();
    item.onSelect();
  };
  return (
    <>
      <button
        ref={trigger}
        type="button"
        class="button ghost icon-only"
        aria-label={label}
        title={label}
        aria-haspopup="menu"
      >
        <Ellipsis />
      </button>
      <div
        ref={popover}
        popover="auto"
        class="menu"
        role="menu"
        onToggle={(event) => setOpen(event.newState === "open")}
        onKeyDown={moveFocus}
      >
        {open &&
          shown.map((item) => (
            <button
              key={item.label}
              type="button"
              role="menuitem"
              class={item.danger ? "destructive" : ""}
              onClick={() => select(item)}
            >
              {item.icon && <item.icon />}
              {item.label}
            </button>
          ))}
      </div>
    </>
  );
}

function placeNextTo(menu: HTMLElement, anchor: DOMRect): void {
  const below = anchor.bottom + MARGIN_PX;
  const top =
    below + menu.offsetHeight < innerHeight ? below : anchor.top - menu.offsetHeight - MARGIN_PX;
  menu.style.top = `${Math.max(MARGIN_PX, top)}px`;
  menu.style.left = `${Math.max(MARGIN_PX, anchor.right - menu.offsetWidth)}px`;
}

function moveFocus(event: KeyboardEvent): void {
  // The browser closes the menu. The panel around it must stay open.
  if (event.key === "Escape") event.stopPropagation();
  const step = { ArrowDown: 1, ArrowUp: -1 }[event.key];
  if (!step) return;
  event.preventDefault();
  event.stopPropagation();
  const items = [...(event.currentTarget as HTMLElement).querySelectorAll("button")];
  items.at((items.findIndex((item) => item === event.target) + step) % items.length)?.focus();
}
