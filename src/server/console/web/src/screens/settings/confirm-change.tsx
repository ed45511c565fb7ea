/** Asks for the confirmation of settings that lower a parity or stop uploads. */

import { useEffect } from "preact/hooks";
import { ApiError } from "../../api/error";
import { FormDialog, Notice, openDialog } from "../../ui";

type Send = (force: boolean) => Promise<unknown>;

/** Sends a change, and again if the user confirms it. Throws its consequence otherwise. */
export async function changeSettings(send: Send): Promise<void> {
  try {
    await send(false);
  } catch (error) {
    if (!(error instanceof ApiError) || !error.message.includes(" To confirm")) throw error;
    // The last sentence tells users of the command line how to confirm.
    const [consequence = ""] = error.message.split(" To confirm");
    const isConfirmed = await new Promise<boolean>((resolve) => {
      openDialog(<ConfirmationDialog consequence={consequence} onAnswer={resolve} />);
    });
    if (!isConfirmed) throw new Error(`The change was not saved. ${consequence}`, { cause: error });
    await send(true);
  }
}

interface ConfirmationProps {
  consequence: string;
  /** Only the first call counts. */
  onAnswer: (isConfirmed: boolean) => void;
}

function ConfirmationDialog({ consequence, onAnswer }: ConfirmationProps) {
  useEffect(() => () => onAnswer(false), [onAnswer]);
  // A lower parity is named first.
  const labels = consequence.startsWith("With a maximum retention")
    ? { title: "Stop uploads to these buckets?", submitLabel: "Stop uploads" }
    : { title: "Lower the parity?", submitLabel: "Lower parity", typeToConfirm: "lower tolerance" };
  return (
    <FormDialog danger {...labels} onSubmit={() => onAnswer(true)}>
      <Notice tone="warning">{consequence}</Notice>
    </FormDialog>
  );
}
