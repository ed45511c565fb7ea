import { useState } from "preact/hooks";
import { enablesAcls } from "../../api/acl";
import { childText, children } from "../../api/xml";
import { may } from "../../session";
import { Async, Checkbox, Form, Notice, Select, useQuery } from "../../ui";
import { toggle } from "../common/fields";
import { Panel } from "../common/layout";
import { AclControl } from "../objects/acl";
import { fetchSetting, saveSetting } from "./api";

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

export function Restrictions({ bucket }: { bucket: string }) {
  const block = useQuery(
    (signal) => fetchSetting(bucket, "publicAccessBlock", "s3:GetBucketPublicAccessBlock", signal),
    [bucket],
  );
  const ownership = useQuery(
    (signal) => fetchSetting(bucket, "ownershipControls", "s3:GetBucketOwnershipControls", signal),
    [bucket],
  );
  const storedOwnership = childText(children(ownership.data?.xml, "Rule")[0], "ObjectOwnership");
  return (
    <>
      <Panel
        title="Public access block"
        hidden={!may("s3:GetBucketPublicAccessBlock", { bucket })}
        description="Guards against making the bucket public by mistake."
      >
        <Async query={block}>
          {(response) => (
            <BlockForm
              key={response?.text}
              bucket={bucket}
              stored={BLOCK_SETTINGS.map(({ name }) => name).filter(
                (name) => childText(response?.xml, name) === "true",
              )}
            />
          )}
        </Async>
      </Panel>
      <Panel
        title="ACLs"
        hidden={!may("s3:GetBucketOwnershipControls", { bucket })}
        description="With ACLs enabled, anyone can download an object that has the ACL public-read."
      >
        <Async query={ownership}>
          {(response) => (
            <OwnershipForm key={response?.text} bucket={bucket} stored={storedOwnership} />
          )}
        </Async>
        {enablesAcls(storedOwnership) && may("s3:GetBucketAcl", { bucket }) && (
          <AclControl target={{ bucket }} />
        )}
      </Panel>
    </>
  );
}

function BlockForm({ bucket, stored }: { bucket: string; stored: string[] }) {
  const [enabled, setEnabled] = useState(stored);
  const elements = enabled.map((name) => `<${name}>true</${name}>`).join("");
  const body =
    elements && `<PublicAccessBlockConfiguration>${elements}</PublicAccessBlockConfiguration>`;
  return (
    <Form
      submitLabel="Save public access block"
      success="Public access block saved"
      readOnly={!may("s3:PutBucketPublicAccessBlock", { bucket })}
      disabled={enabled.length === stored.length && enabled.every((name) => stored.includes(name))}
      onSubmit={() =>
        saveSetting(bucket, "publicAccessBlock", "s3:PutBucketPublicAccessBlock", body)
      }
    >
      {stored.includes("RestrictPublicBuckets") && (
        <Notice tone="warning">
          Public rules of this bucket grant nothing to anonymous callers.
        </Notice>
      )}
      {BLOCK_SETTINGS.map(({ name, label }) => (
        <Checkbox
          key={name}
          label={label}
          checked={enabled.includes(name)}
          onChange={() => setEnabled(toggle(enabled, name))}
        />
      ))}
    </Form>
  );
}

function OwnershipForm({ bucket, stored }: { bucket: string; stored: string }) {
  const [ownership, setOwnership] = useState(stored);
  const body =
    ownership &&
    `<OwnershipControls><Rule><ObjectOwnership>${ownership}</ObjectOwnership></Rule></OwnershipControls>`;
  return (
    <Form
      submitLabel="Save ownership"
      success="Ownership saved"
      readOnly={!may("s3:PutBucketOwnershipControls", { bucket })}
      disabled={ownership === stored}
      onSubmit={() =>
        saveSetting(bucket, "ownershipControls", "s3:PutBucketOwnershipControls", body)
      }
    >
      <Select
        label="Object ownership"
        options={OWNERSHIPS}
        value={ownership}
        onChange={setOwnership}
      />
    </Form>
  );
}
