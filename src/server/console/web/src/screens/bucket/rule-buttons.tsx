import { Pencil, Trash2 } from "lucide-preact";
import { visible } from "../../format";
import { IconButton } from "../../ui";

/** The buttons that edit and remove a rule, in a row of a table of rules. */
export function RuleButtons(props: { id: string; onEdit: () => void; onRemove: () => void }) {
  const name = visible(props.id);
  return (
    <>
      <IconButton icon={Pencil} label={`Edit ${name}`} onClick={props.onEdit} />
      <IconButton icon={Trash2} label={`Remove ${name}`} onClick={props.onRemove} />
    </>
  );
}
