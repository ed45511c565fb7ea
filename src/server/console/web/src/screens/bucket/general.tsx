import { useState } from "preact/hooks";
import { admin } from "../../api/client";
import { type Pair, encodeTags, getTags, putTags } from "../../api/objects";
import type { BucketQuota } from "../../api/schema";
import { parseVersioning } from "../../api/versioning";
import { childText, escapeXml } from "../../api/xml";
import { ALIAS, command, formatBytes, plural, visible } from "../../format";
import { may } from "../../session";
import {
  Async,
  Button,
  Checkbox,
  Form,
  FormDialog,
  Notice,
  PairsEditor,
  Select,
  Status,
  TextArea,
  TextField,
  confirmAction,
  openDialog,
  useQuery,
} from "../../ui";
import { SuggestField, useFields } from "../common/fields";
import { Panel } from "../common/layout";
import { listMasterKeys } from "../settings/kms";
import { fetchSetting, saveSetting } from "./api";
import { DeleteDialog } from "./delete";
import { ObjectLockPanel } from "./object-lock";

const QUOTA_UNITS = ["MiB", "GiB", "TiB", "PiB"].map((label, index) => ({
  label,
  value: String(1024 ** (index + 2)),
}));

const ALGORITHMS = [
  { value: "", label: "Server default" },
  { value: "AES256", label: "SSE-S3 (default master key)" },
  { value: "aws:kms", label: "SSE-KMS (selected master key)" },
];

export function General({ bucket }: { bucket: string }) {
  const versioning = useQuery(
    (signal) => fetchSetting(bucket, "versioning", "s3:GetBucketVersioning", signal),
    [bucket],
  );
  const encryption = useQuery(
    (signal) => fetchSetting(bucket, "encryption", "s3:GetEncryptionConfiguration", signal),
    [bucket],
  );
  const quota = useQuery(
    () => admin("GET", "get-bucket-quota", { query: { bucket, usage: "true" } }),
    [bucket],
  );
  const tags = useQuery((signal) => getTags({ bucket }, signal), [bucket]);

  return (
    <>
      <Panel
        title="Versioning"
        hidden={!may("s3:GetBucketVersioning", { bucket })}
        description="Keeps earlier versions of overwritten and deleted objects, so that you can restore them."
      >
        <Async query={versioning}>
          {(response) => (
            <>
              <Versioning bucket={bucket} status={childText(response?.xml, "Status")} />
              {childText(response?.xml, "Status") === "Enabled" && (
                <Exclusions bucket={bucket} xml={response?.xml} />
              )}
            </>
          )}
        </Async>
      </Panel>
      <ObjectLockPanel bucket={bucket} />
      {may("admin:GetBucketQuota", { bucket }) && (
        <Panel
          title="Quota"
          description="Rejects writes above a total size or number of objects. All versions, delete markers and incomplete uploads count."
        >
          <Async query={quota}>{(stored) => <QuotaForm bucket={bucket} {...stored} />}</Async>
        </Panel>
      )}
      <Panel
        title="Default encryption"
        hidden={!may("s3:GetEncryptionConfiguration", { bucket })}
        description="Applies to new objects whose upload does not request an encryption."
      >
        <Async query={encryption}>
          {(response) => (
            <EncryptionForm key={response?.text} bucket={bucket} xml={response?.xml} />
          )}
        </Async>
      </Panel>
      <Panel
        title="Tags"
        hidden={!may("s3:GetBucketTagging", { bucket })}
        description="Labels of the bucket, such as its team or cost centre."
      >
        <Async query={tags}>{(stored) => <TagsForm bucket={bucket} stored={stored} />}</Async>
      </Panel>
      <Panel
        title="Delete bucket"
        hidden={!may("s3:DeleteBucket", { bucket })}
        description="Permanently removes the bucket and its settings."
      >
        <div>
          <Button variant="danger" onClick={() => openDialog(<DeleteDialog bucket={bucket} />)}>
            Delete bucket
          </Button>
        </div>
      </Panel>
    </>
  );
}

function Versioning({ bucket, status }: { bucket: string; status: string }) {
  const isEnabled = status === "Enabled";
  const [verb, next] = isEnabled ? ["Suspend", "Suspended"] : ["Enable", "Enabled"];
  const change = () =>
    confirmAction({
      title: `${verb} versioning?`,
      message: isEnabled
        ? "Existing versions are kept. Objects written from now on can be overwritten permanently."
        : "Every version takes space until you delete it. Versioning can later be suspended, but not removed.",
      submitLabel: verb,
      danger: isEnabled,
      command: command("version", verb.toLowerCase(), `${ALIAS}/${bucket}`),
      onSubmit: () =>
        saveSetting(
          bucket,
          "versioning",
          "s3:PutBucketVersioning",
          `<VersioningConfiguration><Status>${next}</Status></VersioningConfiguration>`,
        ),
    });
  return (
    <div class="intro">
      <Status tone={isEnabled ? "ok" : "neutral"}>{status || "Off"}</Status>
      <Button hidden={!may("s3:PutBucketVersioning", { bucket })} onClick={change}>
        {verb} versioning
      </Button>
    </div>
  );
}

/** Lists the keys that keep no versions. */
function Exclusions({ bucket, xml }: { bucket: string; xml?: Element | null }) {
  const { prefixes, folders } = parseVersioning(xml);
  const excluded = [...prefixes.map(visible), ...(folders ? ["folder markers"] : [])];
  return (
    <div class="intro">
      <p class="muted">
        {excluded.length
          ? `No versions are kept of: ${excluded.join(", ")}`
          : "Versions are kept of all keys."}
      </p>
      <Button
        hidden={!may("s3:PutBucketVersioning", { bucket })}
        onClick={() => openDialog(<ExclusionsDialog {...{ bucket, prefixes, folders }} />)}
      >
        Edit exclusions
      </Button>
    </div>
  );
}

function ExclusionsDialog(stored: { bucket: string; prefixes: string[]; folders: boolean }) {
  const [text, setText] = useState(stored.prefixes.join("\n"));
  const [folders, setFolders] = useState(stored.folders);
  const prefixes = text.split("\n").filter((line) => line.trim());
  const elements = prefixes.map(
    (prefix) => `<ExcludedPrefixes><Prefix>${escapeXml(prefix)}</Prefix></ExcludedPrefixes>`,
  );
  if (folders) elements.push("<ExcludeFolders>true</ExcludeFolders>");
  const flags = prefixes.length ? ["--excluded-prefixes", prefixes.join(",")] : [];
  if (folders) flags.push("--exclude-folders");
  return (
    <FormDialog
      title="Versioning exclusions"
      submitLabel="Save exclusions"
      success="Exclusions saved"
      command={command("version", "enable", `${ALIAS}/${stored.bucket}`, ...flags)}
      onSubmit={() =>
        saveSetting(
          stored.bucket,
          "versioning",
          "s3:PutBucketVersioning",
          `<VersioningConfiguration><Status>Enabled</Status>${elements.join("")}</VersioningConfiguration>`,
        )
      }
    >
      <Notice tone="warning">Overwriting or deleting an excluded key is permanent.</Notice>
      <TextArea
        label="Excluded prefixes"
        hint="Up to 10, one per line. * and ? are wildcards. Not possible with object lock."
        value={text}
        onChange={setText}
      />
      <Checkbox
        label="Exclude keys that end with a slash"
        checked={folders}
        onChange={() => setFolders(!folders)}
      />
    </FormDialog>
  );
}

function QuotaForm({ bucket, size, objects = 0, used }: { bucket: string } & BucketQuota) {
  const initialUnit = (
    QUOTA_UNITS.findLast(({ value }) => Number(value) <= (size || 2 ** 30)) ?? QUOTA_UNITS[0]!
  ).value;
  const [{ amount, unit, count }, bind] = useFields({
    amount: size ? String(size / Number(initialUnit)) : "",
    unit: initialUnit,
    count: objects ? String(objects) : "",
  });
  const bytes = Math.ceil(Number(amount) * Number(unit));
  const limit = Number(count);
  const target = `${ALIAS}/${bucket}`;
  return (
    <Form
      submitLabel="Save quota"
      success="Quota saved"
      readOnly={!may("admin:SetBucketQuota", { bucket })}
      disabled={bytes === size && limit === objects}
      command={
        bytes || limit
          ? command("quota", "set", target, "--size", String(bytes), "--objects", String(limit))
          : command("quota", "clear", target)
      }
      onSubmit={() =>
        admin("PUT", "set-bucket-quota", {
          query: { bucket },
          json: { size: bytes, objects: limit, quotatype: "hard" },
        })
      }
    >
      <div class="field-columns">
        <TextField
          label="Size limit"
          type="number"
          min={0}
          step="any"
          placeholder="No limit"
          {...bind("amount")}
        />
        <Select label="Unit" options={QUOTA_UNITS} {...bind("unit")} />
        <TextField
          label="Object limit"
          type="number"
          min={0}
          placeholder="No limit"
          {...bind("count")}
        />
      </div>
      {used && (
        <p class="muted">
          Used: {formatBytes(used.size)} and {plural(used.objects, "object")}
        </p>
      )}
    </Form>
  );
}

function EncryptionForm({ bucket, xml }: { bucket: string; xml?: Element | null }) {
  const rule = xml?.querySelector("ApplyServerSideEncryptionByDefault");
  const stored = {
    algorithm: childText(rule, "SSEAlgorithm"),
    key: childText(rule, "KMSMasterKeyID"),
  };
  const [fields, bind] = useFields(stored);
  const { algorithm } = fields;
  const isKms = algorithm === "aws:kms";
  const key = isKms ? fields.key : "";
  const body =
    algorithm &&
    "<ServerSideEncryptionConfiguration><Rule><ApplyServerSideEncryptionByDefault>" +
      `<SSEAlgorithm>${algorithm}</SSEAlgorithm>` +
      (key && `<KMSMasterKeyID>${escapeXml(key)}</KMSMasterKeyID>`) +
      "</ApplyServerSideEncryptionByDefault></Rule></ServerSideEncryptionConfiguration>";
  const words = !algorithm ? ["clear"] : isKms ? ["set", "sse-kms", key] : ["set", "sse-s3"];
  return (
    <Form
      submitLabel="Save encryption"
      success="Encryption saved"
      readOnly={!may("s3:PutEncryptionConfiguration", { bucket })}
      disabled={algorithm === stored.algorithm && key === stored.key}
      command={command("encrypt", ...words, `${ALIAS}/${bucket}`)}
      onSubmit={() => saveSetting(bucket, "encryption", "s3:PutEncryptionConfiguration", body)}
    >
      <div class="field-columns">
        <Select label="Encryption" options={ALGORITHMS} {...bind("algorithm")} />
        {isKms && (
          <SuggestField label="Master key" required load={listMasterKeys} {...bind("key")} />
        )}
      </div>
    </Form>
  );
}

function TagsForm({ bucket, stored }: { bucket: string; stored: Pair[] }) {
  const [tags, setTags] = useState(stored);
  const target = `${ALIAS}/${bucket}`;
  return (
    <Form
      submitLabel="Save tags"
      success="Tags saved"
      readOnly={!may("s3:PutBucketTagging", { bucket })}
      disabled={encodeTags(tags) === encodeTags(stored)}
      command={
        tags.length
          ? command("tag", "set", target, encodeTags(tags))
          : command("tag", "remove", target)
      }
      onSubmit={() => putTags({ bucket }, tags)}
    >
      {tags.length === 0 && <p class="muted">No tags</p>}
      <PairsEditor noun="tag" pairs={tags} onChange={setTags} />
    </Form>
  );
}
