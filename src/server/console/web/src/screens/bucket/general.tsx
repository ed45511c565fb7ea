import { useState } from "preact/hooks";
import { describeFields, type Guard, type Stored } from "../../api/change";
import { missingBucket } from "../../api/client";
import { parseVersioning, type Versioning } from "../../api/versioning";
import { childText, children, escapeXml, otherChildren } from "../../api/xml";
import { ALIAS, command, visible } from "../../format";
import { may } from "../../session";
import {
  Async,
  Button,
  Checkbox,
  Form,
  FormDialog,
  Notice,
  Select,
  Status,
  TextArea,
  confirmAction,
  openDialog,
  useDraft,
  useQuery,
} from "../../ui";
import { operands, option } from "../common/commands";
import { SuggestField } from "../common/fields";
import { Panel } from "../common/layout";
import { TagsForm } from "../common/tags-form";
import { listMasterKeys } from "../settings/kms";
import { saveSetting, settingReader } from "./api";
import { detailsOf } from "./badges";
import { DeleteDialog } from "./delete";
import { ObjectLockPanel } from "./object-lock";
import { BucketQuota } from "./quota";

const ALGORITHMS = [
  { value: "", label: "Server default" },
  { value: "AES256", label: "SSE-S3 (default master key)" },
  { value: "aws:kms", label: "SSE-KMS (selected master key)" },
];

const fetchVersioning = settingReader("versioning", "s3:GetBucketVersioning", (response) =>
  parseVersioning(response?.xml),
);

const fetchEncryption = settingReader("encryption", "s3:GetEncryptionConfiguration", (response) => {
  const [rule] = children(response?.xml, "Rule");
  const [byDefault] = children(rule, "ApplyServerSideEncryptionByDefault");
  return {
    algorithm: childText(byDefault, "SSEAlgorithm"),
    key: childText(byDefault, "KMSMasterKeyID"),
    /** The XML that the form does not show, such as `BucketKeyEnabled`. */
    rest: otherChildren(rule, ["ApplyServerSideEncryptionByDefault"]),
  };
});

export function General({ bucket }: { bucket: string }) {
  const versioning = useQuery((signal) => fetchVersioning(bucket, signal), [bucket]);
  const encryption = useQuery((signal) => fetchEncryption(bucket, signal), [bucket]);

  return (
    <>
      <Panel
        title="Versioning"
        hidden={!may("s3:GetBucketVersioning", { bucket })}
        description="Keeps earlier versions of overwritten and deleted objects, so that you can restore them."
      >
        <Async query={versioning}>
          {(shown) => (
            <>
              <VersioningStatus bucket={bucket} shown={shown} />
              {shown.value.status === "Enabled" && <Exclusions bucket={bucket} shown={shown} />}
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
          <BucketQuota bucket={bucket} />
        </Panel>
      )}
      <Panel
        title="Default encryption"
        hidden={!may("s3:GetEncryptionConfiguration", { bucket })}
        description="Applies to new objects whose upload does not request an encryption."
      >
        <Async query={encryption}>
          {(stored) => <EncryptionForm bucket={bucket} stored={stored} />}
        </Async>
      </Panel>
      <Panel
        title="Tags"
        hidden={!may("s3:GetBucketTagging", { bucket })}
        description="Labels of the bucket, such as its team or cost centre."
      >
        <TagsForm target={{ bucket }} readOnly={!may("s3:PutBucketTagging", { bucket })} />
      </Panel>
      <Panel
        title="Delete bucket"
        hidden={!may("s3:DeleteBucket", { bucket }) || missingBucket.value === bucket}
        description="Permanently removes the bucket and its settings."
      >
        <div>
          <Button
            variant="danger"
            onClick={() =>
              openDialog(
                <DeleteDialog
                  bucket={bucket}
                  shown={versioning.data}
                  read={() => fetchVersioning(bucket)}
                />,
              )
            }
          >
            Delete bucket
          </Button>
        </div>
      </Panel>
    </>
  );
}

interface VersioningProps {
  bucket: string;
  shown: Stored<Versioning>;
}

/** Replaces the status and the exclusions with the XML `content`. */
function saveVersioning(guard: Guard, { bucket, shown }: VersioningProps, content: string) {
  const body = `<VersioningConfiguration>${content}</VersioningConfiguration>`;
  const labels = {
    status: "Status",
    prefixes: "Excluded prefixes",
    folders: "Excludes folder markers",
  };
  return guard({
    what: "The bucket's versioning",
    shown,
    read: () => fetchVersioning(bucket),
    describe: (versioning) => describeFields(versioning, labels),
    write: (_, condition) =>
      saveSetting(bucket, "versioning", "s3:PutBucketVersioning", body, condition),
  });
}

function VersioningStatus(props: VersioningProps) {
  const { bucket, shown } = props;
  const { status } = shown.value;
  const isEnabled = status === "Enabled";
  const [verb, next] = isEnabled ? ["Suspend", "Suspended"] : ["Enable", "Enabled"];
  const details = detailsOf(bucket);
  const neededBy =
    isEnabled && (details?.locking ? "Object lock" : details?.replication && "Replication");
  const change = () =>
    confirmAction({
      title: `${verb} versioning?`,
      message: isEnabled
        ? "Existing versions are kept. Objects written from now on can be overwritten permanently."
        : "Every version takes space until you delete it. Versioning can later be suspended, but not removed.",
      submitLabel: verb,
      danger: isEnabled,
      command: command("version", verb.toLowerCase(), `${ALIAS}/${bucket}`),
      onSubmit: (guard) => saveVersioning(guard, props, `<Status>${next}</Status>`),
    });
  return (
    <div class="intro">
      <Status tone={isEnabled ? "ok" : "neutral"}>{status || "Off"}</Status>
      {neededBy && <p class="muted">{neededBy} requires it, so it cannot be suspended.</p>}
      <Button
        hidden={Boolean(neededBy) || !may("s3:PutBucketVersioning", { bucket })}
        onClick={change}
      >
        {verb} versioning
      </Button>
    </div>
  );
}

/** Lists the keys that keep no versions. */
function Exclusions({ bucket, shown }: VersioningProps) {
  const { prefixes, folders } = shown.value;
  const excluded = [...prefixes.map(visible), ...(folders ? ["folder markers"] : [])];
  return (
    <div class="intro">
      <p class="muted">
        {excluded.length
          ? `No versions are kept of: ${excluded.join(", ")}`
          : "Versions are kept of all keys."}
      </p>
      <Button
        hidden={detailsOf(bucket)?.locking || !may("s3:PutBucketVersioning", { bucket })}
        onClick={() => openDialog(<ExclusionsDialog bucket={bucket} shown={shown} />)}
      >
        Edit exclusions
      </Button>
    </div>
  );
}

function ExclusionsDialog(props: VersioningProps) {
  const stored = props.shown.value;
  const [text, setText] = useState(stored.prefixes.join("\n"));
  const [folders, setFolders] = useState(stored.folders);
  const prefixes = text.split("\n").filter((line) => line.trim());
  const elements = prefixes.map(
    (prefix) => `<ExcludedPrefixes><Prefix>${escapeXml(prefix)}</Prefix></ExcludedPrefixes>`,
  );
  if (folders) elements.push("<ExcludeFolders>true</ExcludeFolders>");
  const flags = option("excluded-prefixes", prefixes.join(","));
  // The CLI would take a comma for the start of another prefix.
  const hasCommand = !prefixes.some((prefix) => prefix.includes(","));
  if (folders) flags.push("--exclude-folders");
  return (
    <FormDialog
      title="Versioning exclusions"
      submitLabel="Save exclusions"
      success="Exclusions saved"
      command={
        hasCommand ? command("version", "enable", `${ALIAS}/${props.bucket}`, ...flags) : undefined
      }
      onSubmit={(guard) =>
        saveVersioning(guard, props, `<Status>Enabled</Status>${elements.join("")}`)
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

type Encryption = Awaited<ReturnType<typeof fetchEncryption>>["value"];

function formatEncryption({ algorithm, key, rest }: Encryption): string {
  const keyId =
    algorithm === "aws:kms" && key ? `<KMSMasterKeyID>${escapeXml(key)}</KMSMasterKeyID>` : "";
  return (
    algorithm &&
    "<ServerSideEncryptionConfiguration><Rule><ApplyServerSideEncryptionByDefault>" +
      `<SSEAlgorithm>${algorithm}</SSEAlgorithm>${keyId}` +
      `</ApplyServerSideEncryptionByDefault>${rest}</Rule></ServerSideEncryptionConfiguration>`
  );
}

function EncryptionForm({ bucket, stored }: { bucket: string; stored: Stored<Encryption> }) {
  const { shown, draft, bind, markSaved } = useDraft(stored);
  const isKms = draft.algorithm === "aws:kms";
  const target = `${ALIAS}/${bucket}`;
  const words = isKms ? ["set", "sse-kms", ...operands(draft.key)] : ["set", "sse-s3"];
  const save = async (guard: Guard) => {
    await guard({
      what: "The default encryption",
      shown,
      read: () => fetchEncryption(bucket),
      describe: ({ algorithm, key }) =>
        describeFields({
          Encryption: ALGORITHMS.find(({ value }) => value === algorithm)?.label,
          "Master key": key,
        }),
      write: ({ rest }, condition) =>
        saveSetting(
          bucket,
          "encryption",
          "s3:PutEncryptionConfiguration",
          formatEncryption({ ...draft, rest }),
          condition,
        ),
    });
    markSaved();
  };
  return (
    <Form
      submitLabel="Save encryption"
      success="Encryption saved"
      readOnly={!may("s3:PutEncryptionConfiguration", { bucket })}
      disabled={formatEncryption(draft) === formatEncryption(shown.value)}
      command={command("encrypt", ...(draft.algorithm ? words : ["clear"]), target)}
      onSubmit={save}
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
