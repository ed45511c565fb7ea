import { controlService } from "../../api/service";
import { formatSentence } from "../../format";
import { may } from "../../session";
import { Button, Notice, runAction } from "../../ui";

/** The fault-tolerance map reports a freeze only in the text of a warning. */
export function isFreezeWarning(text: string): boolean {
  return text.startsWith("the service is frozen");
}

export function unfreeze(): Promise<void> {
  return runAction(() => controlService("unfreeze"), "S3 requests resumed");
}

/** Shows a warning of the fault-tolerance map, with its remedy if the console has one. */
export function HealthWarning({ text }: { text: string }) {
  if (!isFreezeWarning(text)) return <Notice tone="warning">{formatSentence(text)}</Notice>;
  return (
    <Notice
      tone="warning"
      title="S3 requests are frozen"
      actions={may("admin:ServiceFreeze") && <Button onClick={unfreeze}>Unfreeze</Button>}
    >
      The requests of all clients wait until an administrator unfreezes the cluster.
    </Notice>
  );
}
