/** Modal dialogs. The native element provides the focus trap and Escape. */
import { signal } from "@preact/signals";
import { X } from "lucide-preact";
import { type ComponentChildren, createContext } from "preact";
import { useContext, useLayoutEffect, useRef } from "preact/hooks";
import {
  cancelNavigation,
  completeNavigation,
  isNavigationHeld,
  onUserNavigation,
} from "../router";
import { Button, IconButton } from "./button";

const dialogs = signal<{ id: number; content: ComponentChildren; close: () => void }[]>([]);
const CloseContext = createContext(() => {});
let nextId = 0;

/** Shows a dialog above those that are already open. */
export function openDialog(content: ComponentChildren): void {
  const id = nextId++;
  const close = () => (dialogs.value = dialogs.value.filter((dialog) => dialog.id !== id));
  dialogs.value = [...dialogs.value, { id, content, close }];
}

export function closeAllDialogs(): void {
  dialogs.value = [];
}

// After the Back button, a dialog would act on a view that is no longer shown.
onUserNavigation(closeAllDialogs);

/** Returns the function that closes the enclosing dialog. */
export function useCloseDialog(): () => void {
  return useContext(CloseContext);
}

export function DialogHost() {
  return (
    <>
      {dialogs.value.map(({ id, content, close }) => (
        <CloseContext.Provider key={id} value={close}>
          {content}
        </CloseContext.Provider>
      ))}
      {isNavigationHeld.value && <DiscardPrompt />}
    </>
  );
}

function DiscardPrompt() {
  const footer = (
    <>
      <Button onClick={completeNavigation}>Discard changes</Button>
      <Button variant="primary" onClick={cancelNavigation}>
        Keep editing
      </Button>
    </>
  );
  return (
    <CloseContext.Provider value={cancelNavigation}>
      <Dialog title="Discard unsaved changes?" footer={footer}>
        <p>What you have entered on this page is not saved. Leaving discards it.</p>
      </Dialog>
    </CloseContext.Provider>
  );
}

interface DialogProps {
  title: string;
  wide?: boolean;
  footer?: ComponentChildren;
  children?: ComponentChildren;
}

export function Dialog({ title, wide, footer, children }: DialogProps) {
  const close = useCloseDialog();
  const ref = useRef<HTMLDialogElement>(null);
  useLayoutEffect(() => {
    const dialog = ref.current;
    dialog?.showModal();
    dialog
      ?.querySelector<HTMLElement>(":is(input, select, textarea, .primary):enabled")
      ?.focus({ preventScroll: true });
    // Closing, unlike removal, returns the focus to the control that opened the dialog.
    return () => dialog?.close();
  }, []);
  return (
    <dialog ref={ref} class={wide ? "wide" : ""} aria-label={title} onClose={close}>
      <div class="dialog-header">
        <h2>{title}</h2>
        <IconButton icon={X} label="Close" onClick={close} />
      </div>
      <div class="dialog-body stack">
        {children}
        {footer && <div class="form-actions">{footer}</div>}
      </div>
    </dialog>
  );
}
