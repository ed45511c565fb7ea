import { Terminal } from "lucide-preact";
import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";
import { ConflictError, createGuard, type Guard } from "../api/change";
import { useUnsaved } from "../unsaved";
import { Button } from "./button";
import { CopyButton } from "./clipboard";
import { ConflictNotice } from "./conflict";
import { Dialog, useCloseDialog } from "./dialog";
import { ErrorNotice } from "./feedback";
import { TextField } from "./fields";
import { refreshQueries } from "./query";
import { toast } from "./toast";

export interface FormProps {
  submitLabel: string;
  /** Sends each change of an existing record through `guard`. */
  onSubmit: (guard: Guard) => unknown;
  /** The equivalent command line, offered as "Copy as command". */
  command?: string;
  /** The toast to show after a successful submission. */
  success?: string;
  danger?: boolean;
  disabled?: boolean;
  /** Shows the values to a user who may not change them. */
  readOnly?: boolean;
  /** A word or name that the user must type first. Set it for irreversible actions. */
  typeToConfirm?: string;
  onCancel?: () => void;
  children?: ComponentChildren;
}

/** In a long form, a new error would be outside the scrolled area. */
function revealError(element: HTMLElement | null): void {
  const isLong = element && element.offsetHeight > innerHeight / 2;
  element?.scrollIntoView({ block: isLong ? "start" : "center" });
}

/** A form that reloads all queries on success, and keeps its input on failure. */
export function Form(props: FormProps) {
  const [busy, setBusy] = useState(false);
  const [error, setError] = useState<unknown>(undefined);
  const [typed, setTyped] = useState("");
  // After a conflict, a double click must not apply the change to a state that was just reloaded.
  const [hasNewInput, setHasNewInput] = useState(false);
  const [isEdited, setEdited] = useState(false);
  // A form outside a dialog holds its input in `useDraft`, or has nothing to save.
  useUnsaved(isEdited && Boolean(props.onCancel), busy);
  const onInput = () => {
    setHasNewInput(true);
    setEdited(true);
  };
  const isConfirmed = !props.typeToConfirm || typed === props.typeToConfirm;
  const isDisabled = props.disabled || !isConfirmed;
  const submit = async (event: Event, overridden?: ConflictError) => {
    event.preventDefault();
    if (busy) return;
    setBusy(true);
    setError(undefined);
    try {
      await props.onSubmit(createGuard(overridden?.seen));
      if (props.success) toast(props.success);
      refreshQueries();
    } catch (error) {
      setError(error);
      setHasNewInput(false);
    } finally {
      setBusy(false);
    }
  };
  const override = (event: Event) => {
    const isValid = (event.currentTarget as HTMLButtonElement).form?.reportValidity();
    if (isValid && error instanceof ConflictError) submit(event, error);
  };
  if (props.readOnly)
    return (
      <fieldset class="stack read-only" disabled>
        {props.children}
      </fieldset>
    );
  return (
    <form class="stack" onSubmit={submit} onInput={onInput}>
      {props.children}
      {props.typeToConfirm && (
        <TextField
          label={`Type ${props.typeToConfirm} to confirm`}
          value={typed}
          onChange={setTyped}
        />
      )}
      {error !== undefined && (
        <div ref={revealError}>
          {error instanceof ConflictError ? (
            <ConflictNotice conflict={error}>
              <div>
                <Button disabled={isDisabled} onClick={override}>
                  {props.submitLabel} anyway
                </Button>
              </div>
            </ConflictNotice>
          ) : (
            <ErrorNotice error={error} />
          )}
        </div>
      )}
      <div class="form-actions">
        {props.command && (
          <span class="form-command">
            <CopyButton text={props.command} label="Copy as command" icon={Terminal} showLabel />
          </span>
        )}
        {props.onCancel && <Button onClick={props.onCancel}>Cancel</Button>}
        <Button
          type="submit"
          variant={props.danger ? "danger" : "primary"}
          busy={busy}
          disabled={isDisabled || (error instanceof ConflictError && !hasNewInput)}
        >
          {props.submitLabel}
        </Button>
      </div>
    </form>
  );
}

/** A form in a dialog that closes on success. */
export function FormDialog({
  title,
  wide,
  ...form
}: FormProps & { title: string; wide?: boolean }) {
  const close = useCloseDialog();
  const submit = async (guard: Guard) => {
    await form.onSubmit(guard);
    close();
  };
  return (
    <Dialog title={title} wide={wide}>
      <Form {...form} onSubmit={submit} onCancel={close} />
    </Dialog>
  );
}
