/** Changes that need no form of their own. */
import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";
import { Dialog, openDialog } from "./dialog";
import { ErrorNotice } from "./feedback";
import { TextField } from "./fields";
import { FormDialog, type FormProps } from "./form";
import { refreshQueries } from "./query";
import { toast } from "./toast";

interface Confirmation extends FormProps {
  title: string;
  message: ComponentChildren;
  /** A name that the user must type first. Set it for irreversible bulk actions. */
  typeToConfirm?: string;
}

function ConfirmDialog({ message, typeToConfirm = "", ...form }: Confirmation) {
  const [typed, setTyped] = useState("");
  return (
    <FormDialog danger {...form} disabled={typed !== typeToConfirm}>
      <div>{message}</div>
      {typeToConfirm && (
        <TextField label={`Type ${typeToConfirm} to confirm`} value={typed} onChange={setTyped} />
      )}
    </FormDialog>
  );
}

export function confirmAction(confirmation: Confirmation): void {
  openDialog(<ConfirmDialog {...confirmation} />);
}

export function showError(error: unknown): void {
  openDialog(
    <Dialog title="The action failed">
      <ErrorNotice error={error} />
    </Dialog>,
  );
}

/** Runs an action at once and reloads all queries. Shows a failure in a dialog. */
export async function runAction(action: () => unknown, success?: string): Promise<void> {
  try {
    await action();
    if (success) toast(success);
  } catch (error) {
    showError(error);
  }
  refreshQueries();
}
