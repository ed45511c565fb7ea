import { enablesAcls } from "../../api/acl";
import { describeFields, editFields, type Guard, type Stored } from "../../api/change";
import { childText, children } from "../../api/xml";
import { may } from "../../session";
import { Async, Checkbox, Form, Notice, Select, useDraft, useQuery } from "../../ui";
import { Panel } from "../common/layout";
import { AclControl } from "../objects/acl";
import { saveSetting, settingReader } from "./api";

const BLOCK_SETTINGS = [
  { name: "BlockPublicPolicy", label: "Reject public bucket policies" },
  { name: "RestrictPublicBuckets", label: "Deny anonymous requests while the policy is public" },
  { name: "BlockPublicAcls", label: "Reject requests with a public ACL" },
  { name: "IgnorePublicAcls", label: "Ignore public ACLs" },
];

const OWNERSHIPS = [
  { value: "", label: "Not set (ACLs are ignored)" },
  { value: "BucketOwnerEnforced", label: "Bucket owner enforced (ACLs are rejected)" },
  { value: "BucketOwnerPreferred", label: "Bucket owner preferred (ACLs are enabled)" },
  { value: "ObjectWriter", label: "Object writer (ACLs are enabled)" },
];

const LABELS = Object.fromEntries(BLOCK_SETTINGS.map(({ name, label }) => [name, label]));

export const fetchBlock = settingReader(
  "publicAccessBlock",
  "s3:GetBucketPublicAccessBlock",
  (response) =>
    Object.fromEntries(
      BLOCK_SETTINGS.map(({ name }) => [name, childText(response?.xml, name) === "true"]),
    ),
);

const fetchOwnership = settingReader(
  "ownershipControls",
  "s3:GetBucketOwnershipControls",
  (response) => childText(children(response?.xml, "Rule")[0], "ObjectOwnership"),
);

export function Restrictions({ bucket }: { bucket: string }) {
  const block = useQuery((signal) => fetchBlock(bucket, signal), [bucket]);
  const ownership = useQuery((signal) => fetchOwnership(bucket, signal), [bucket]);
  return (
    <>
      <Panel
        title="Public access block"
        hidden={!may("s3:GetBucketPublicAccessBlock", { bucket })}
        description="Guards against making the bucket public by mistake."
      >
        <Async query={block}>{(stored) => <BlockForm bucket={bucket} stored={stored} />}</Async>
      </Panel>
      <Panel
        title="ACLs"
        hidden={!may("s3:GetBucketOwnershipControls", { bucket })}
        description="With ACLs enabled, anyone can download an object that has the ACL public-read."
      >
        <Async query={ownership}>
          {(stored) => <OwnershipForm bucket={bucket} stored={stored} />}
        </Async>
        {enablesAcls(ownership.data?.value) && may("s3:GetBucketAcl", { bucket }) && (
          <AclControl target={{ bucket }} />
        )}
      </Panel>
    </>
  );
}

function formatBlock(block: Record<string, boolean>): string {
  const enabled = Object.keys(block).filter((name) => block[name]);
  const elements = enabled.map((name) => `<${name}>true</${name}>`).join("");
  return elements && `<PublicAccessBlockConfiguration>${elements}</PublicAccessBlockConfiguration>`;
}

function BlockForm({
  bucket,
  stored,
}: {
  bucket: string;
  stored: Stored<Record<string, boolean>>;
}) {
  const { shown, draft, isEdited, bind, markSaved } = useDraft(stored);
  const save = async (guard: Guard) => {
    await guard(
      editFields({
        what: "The public access block",
        shown,
        draft,
        read: () => fetchBlock(bucket),
        describe: (fields) => describeFields(fields, LABELS),
        write: (block, condition) =>
          saveSetting(
            bucket,
            "publicAccessBlock",
            "s3:PutBucketPublicAccessBlock",
            formatBlock(block),
            condition,
          ),
      }),
    );
    markSaved();
  };
  return (
    <Form
      submitLabel="Save public access block"
      success="Public access block saved"
      readOnly={!may("s3:PutBucketPublicAccessBlock", { bucket })}
      disabled={!isEdited}
      onSubmit={save}
    >
      {stored.value.RestrictPublicBuckets && (
        <Notice tone="warning">
          Public rules of this bucket grant nothing to anonymous callers.
        </Notice>
      )}
      {BLOCK_SETTINGS.map(({ name, label }) => (
        <Checkbox
          key={name}
          label={label}
          checked={Boolean(draft[name])}
          onChange={bind(name).onChange}
        />
      ))}
    </Form>
  );
}

function OwnershipForm({ bucket, stored }: { bucket: string; stored: Stored<string> }) {
  const { shown, draft: ownership, isEdited, setDraft, markSaved } = useDraft(stored);
  const body =
    ownership &&
    `<OwnershipControls><Rule><ObjectOwnership>${ownership}</ObjectOwnership></Rule></OwnershipControls>`;
  const save = async (guard: Guard) => {
    await guard({
      what: "The object ownership",
      shown,
      read: () => fetchOwnership(bucket),
      describe: (it) => OWNERSHIPS.find(({ value }) => value === it)?.label ?? it,
      write: (_, condition) =>
        saveSetting(bucket, "ownershipControls", "s3:PutBucketOwnershipControls", body, condition),
    });
    markSaved();
  };
  return (
    <Form
      submitLabel="Save ownership"
      success="Ownership saved"
      readOnly={!may("s3:PutBucketOwnershipControls", { bucket })}
      disabled={!isEdited}
      onSubmit={save}
    >
      <Select label="Object ownership" options={OWNERSHIPS} value={ownership} onChange={setDraft} />
    </Form>
  );
}
