import { useState } from "preact/hooks";
import type { Stored } from "../../api/change";
import {
  getDefaultRetention,
  NO_RETENTION,
  putDefaultRetention,
  type RetentionRule,
} from "../../api/lock";
import { ALIAS, command, plural } from "../../format";
import { may, session } from "../../session";
import { Async, Button, FormDialog, Notice, openDialog, Status, useQuery } from "../../ui";
import { Panel } from "../common/layout";
import {
  confirmationWord,
  MODE_NAMES,
  RetentionFields,
  retentionWords,
} from "../objects/retention-fields";

export function ObjectLockPanel({ bucket }: { bucket: string }) {
  const query = useQuery((signal) => getDefaultRetention(bucket, signal), [bucket]);
  return (
    <Panel
      title="Object lock"
      hidden={!may("s3:GetBucketObjectLockConfiguration", { bucket })}
      description="Protects versions from deletion, for a retention period or by a legal hold."
    >
      <Async query={query}>
        {(shown) => (
          <div class="intro">
            {exceedsMaximum(shown.value) ? (
              <Status tone="danger">
                {describe(shown.value)}. Uploads fail, because this deployment allows at most{" "}
                {session.value?.maxRetention}.
              </Status>
            ) : (
              <Status tone={shown.value ? "ok" : "neutral"}>{describe(shown.value)}</Status>
            )}
            <Button
              hidden={!may("s3:PutBucketObjectLockConfiguration", { bucket })}
              onClick={() => openDialog(<LockDialog bucket={bucket} shown={shown} />)}
            >
              {shown.value ? "Change default retention" : "Enable object lock"}
            </Button>
          </div>
        )}
      </Async>
    </Panel>
  );
}

/** Returns whether a default retention can be longer than the deployment's maximum. */
function exceedsMaximum(rule?: RetentionRule): boolean {
  const maximum = session.value?.maxRetention;
  if (!maximum || !rule?.mode) return false;
  const [count, limit] = [Number(rule.count), parseInt(maximum, 10)];
  if (maximum.endsWith("y")) return count > (rule.unit === "Years" ? limit : limit * 365);
  return (rule.unit === "Years" ? count * 365 + Math.ceil(count / 4) : count) > limit;
}

function describe(rule?: RetentionRule): string {
  if (!rule) return "Off";
  if (!rule.mode) return "Enabled, without a default retention";
  const period = plural(Number(rule.count), rule.unit === "Years" ? "year" : "day");
  return `${MODE_NAMES[rule.mode]} for ${period}`;
}

function LockDialog({
  bucket,
  shown,
}: {
  bucket: string;
  shown: Stored<RetentionRule | undefined>;
}) {
  const stored = shown.value;
  const [rule, setRule] = useState(stored ?? NO_RETENTION);
  // `retention clear --default` does not enable object lock.
  const hasCommand = stored || rule.mode;
  const words = [...retentionWords(rule), "--default", `${ALIAS}/${bucket}`];
  return (
    <FormDialog
      title={stored ? "Change default retention" : "Enable object lock"}
      submitLabel={stored ? "Save" : "Enable"}
      danger={!stored || rule.mode === "COMPLIANCE"}
      typeToConfirm={confirmationWord(rule)}
      command={hasCommand ? command("retention", ...words) : undefined}
      onSubmit={(guard) =>
        guard({
          what: "The bucket's object lock",
          shown,
          read: () => getDefaultRetention(bucket),
          describe,
          write: (_, condition) => putDefaultRetention(bucket, rule, condition),
        })
      }
    >
      {!stored && (
        <Notice tone="warning">
          Object lock cannot be disabled again. It requires versioning, which can then no longer be
          suspended.
        </Notice>
      )}
      <p>The default retention applies to new versions whose upload does not request one.</p>
      <RetentionFields rule={rule} onChange={setRule} />
    </FormDialog>
  );
}
