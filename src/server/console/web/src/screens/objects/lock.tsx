/** The retention and legal hold of one version. */
import { useState } from "preact/hooks";
import { ApiError } from "../../api/error";
import {
  getRetention,
  hasLegalHold,
  NO_RETENTION,
  putLegalHold,
  putRetention,
} from "../../api/lock";
import type { ObjectRef } from "../../api/objects";
import { command, formatDate } from "../../format";
import { may } from "../../session";
import {
  Async,
  Button,
  Checkbox,
  confirmAction,
  Empty,
  FormDialog,
  openDialog,
  Status,
  useQuery,
} from "../../ui";
import { cliPath } from "./paths";
import { confirmationWord, MODE_NAMES, RetentionFields, retentionWords } from "./retention-fields";

function cliTarget({ bucket, key, versionId }: ObjectRef) {
  return [versionId && `--version-id=${versionId}`, cliPath(bucket, key)];
}

export function Lock({ object }: { object: ObjectRef }) {
  const retention = useQuery((signal) => getRetention(object, signal), []);
  const legalHold = useQuery((signal) => hasLegalHold(object, signal), []);
  if (retention.error instanceof ApiError && retention.error.code === "InvalidRequest") {
    return <Empty title="Object lock is off">It can be enabled in the bucket's settings.</Empty>;
  }
  return (
    <>
      {may("s3:GetObjectRetention", object) && (
        <>
          <h3>Retention</h3>
          <Async query={retention}>{(stored) => <Retention object={object} {...stored} />}</Async>
        </>
      )}
      {may("s3:GetObjectLegalHold", object) && (
        <>
          <h3>Legal hold</h3>
          <Async query={legalHold}>{(isOn) => <LegalHold object={object} isOn={isOn} />}</Async>
        </>
      )}
    </>
  );
}

function Retention({ object, mode, until }: { object: ObjectRef; mode: string; until: string }) {
  const isActive = new Date(until).getTime() > Date.now();
  const dialog = <RetentionDialog object={object} activeMode={isActive ? mode : ""} />;
  return (
    <div class="row">
      <span class="grow">
        <Status tone={isActive ? "ok" : "neutral"}>
          {MODE_NAMES[mode]}
          {mode && ` ${isActive ? "until" : "ended"} ${formatDate(until)}`}
        </Status>
      </span>
      <Button hidden={!may("s3:PutObjectRetention", object)} onClick={() => openDialog(dialog)}>
        Change retention
      </Button>
    </div>
  );
}

function RetentionDialog({ object, activeMode }: { object: ObjectRef; activeMode: string }) {
  const [rule, setRule] = useState({ ...NO_RETENTION, mode: activeMode || "GOVERNANCE" });
  const [bypass, setBypass] = useState(false);
  const flag = bypass && rule.mode !== "" && "--bypass";
  return (
    <FormDialog
      title="Change retention"
      submitLabel="Save retention"
      danger={rule.mode === "COMPLIANCE"}
      typeToConfirm={confirmationWord(rule)}
      command={command("retention", ...retentionWords(rule), flag, ...cliTarget(object))}
      onSubmit={() => putRetention(object, rule, bypass)}
    >
      <RetentionFields rule={rule} onChange={setRule} />
      {activeMode === "GOVERNANCE" && may("s3:BypassGovernanceRetention", object) && (
        <Checkbox
          label="Bypass governance"
          hint="Needed to shorten or remove the retention, or to change its mode."
          checked={bypass}
          onChange={setBypass}
        />
      )}
    </FormDialog>
  );
}

function LegalHold({ object, isOn }: { object: ObjectRef; isOn: boolean }) {
  const verb = isOn ? "Lift" : "Place";
  const change = () =>
    confirmAction({
      title: `${verb} legal hold?`,
      message: isOn
        ? "The version can then be deleted, unless it is in retention."
        : "The version cannot be deleted until the hold is lifted.",
      submitLabel: verb,
      danger: isOn,
      command: command("legalhold", isOn ? "clear" : "set", ...cliTarget(object)),
      onSubmit: () => putLegalHold(object, !isOn),
    });
  return (
    <div class="row">
      <span class="grow">
        <Status tone={isOn ? "ok" : "neutral"}>{isOn ? "On" : "Off"}</Status>
      </span>
      <Button hidden={!may("s3:PutObjectLegalHold", object)} onClick={change}>
        {verb} legal hold
      </Button>
    </div>
  );
}
