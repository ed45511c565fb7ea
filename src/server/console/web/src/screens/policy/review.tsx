import { FlaskConical } from "lucide-preact";
import { Button, Dialog, FormDialog, openDialog, runAction } from "../../ui";
import { Diff } from "../common/diff";
import { reformatPolicy } from "./document";
import { type Drafts, Explainer } from "./explain";

interface Props {
  draft: string;
  /** The draft in the form that the explain route takes. */
  drafts: Drafts;
  bucket?: string;
  disabled: boolean;
  command: string;
  /** Fetches the stored policy, or "" if there is none. */
  load: () => Promise<string>;
  save: () => Promise<unknown>;
}

/** The buttons below a policy editor, which test the draft, or show a diff and then save it. */
export function DraftActions({ draft, drafts, bucket, disabled, command, load, save }: Props) {
  // Compares with the policy as stored now, so that the diff reveals a concurrent change.
  const review = async () => {
    const stored = await load();
    openDialog(
      <FormDialog
        wide
        title="Review changes"
        submitLabel="Save policy"
        success="Policy saved"
        command={command}
        onSubmit={save}
      >
        <Diff before={reformatPolicy(stored)} after={reformatPolicy(draft)} />
      </FormDialog>,
    );
  };
  const test = () =>
    openDialog(
      <Dialog wide title="Test the draft">
        <p class="muted">Evaluates a request as if this draft were in effect for the user.</p>
        <Explainer initial={{ bucket }} drafts={drafts} />
      </Dialog>,
    );
  return (
    <div class="row draft-actions">
      <Button variant="primary" disabled={disabled} onClick={() => runAction(review)}>
        Review and save
      </Button>
      <Button icon={FlaskConical} disabled={!draft} onClick={test}>
        Test draft
      </Button>
    </div>
  );
}
