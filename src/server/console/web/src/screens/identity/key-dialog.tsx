import { useState } from "preact/hooks";
import { admin } from "../../api/client";
import type { AccessKeyInfo } from "../../api/schema";
import { ALIAS, command } from "../../format";
import { Checkbox, FormDialog, TextField, openDialog } from "../../ui";
import { option, withInput } from "../common/commands";
import { SuggestField, useFields } from "../common/fields";
import { SecretDialog } from "../common/secrets";
import { parsePolicy, reformatPolicy } from "../policy/document";
import { PolicyEditor } from "../policy/editor";
import { createKey, listUserNames } from "./api";
import { ExpiryField, expirationOf } from "./expiry";

interface Props {
  /** The key to edit. Without it, the dialog creates one. */
  existing?: AccessKeyInfo;
  /** The owner of a new key; by default the signed-in user. */
  owner?: string;
  canSelectOwner?: boolean;
}

export function KeyDialog({ existing, canSelectOwner, ...props }: Props) {
  const [{ owner, name, description, expiry, policyText }, bind] = useFields({
    owner: props.owner ?? "",
    name: existing?.name ?? "",
    description: existing?.description ?? "",
    expiry: "",
    policyText: reformatPolicy(existing?.policy ?? ""),
  });
  const [isRestricted, setRestricted] = useState(Boolean(existing?.policy));
  const expiration = expirationOf(expiry);

  const save = async () => {
    const policy = isRestricted ? parsePolicy(policyText) : undefined;
    if (isRestricted && !policy?.Statement.length)
      throw new Error(
        "The policy is empty or is not valid JSON. Correct it, or remove the restriction.",
      );
    if (existing) {
      // An empty document removes the policy.
      const json = {
        newName: name,
        newDescription: description,
        newExpiration: expiration,
        newPolicy: policy ?? (existing.policy ? {} : undefined),
      };
      await admin("POST", "update-service-account", {
        query: { accessKey: existing.accessKey },
        json,
      });
    } else {
      const credentials = await createKey({
        targetUser: owner,
        name,
        description,
        expiration,
        policy,
      });
      openDialog(<SecretDialog title="Access key created" credentials={credentials} />);
    }
  };

  const target = existing
    ? ["edit", ALIAS, existing.accessKey]
    : ["create", ALIAS, owner].filter(Boolean);
  const policyInput = isRestricted ? policyText : existing?.policy ? "{}" : undefined;
  const line = command(
    "admin",
    "accesskey",
    ...target,
    ...option("name", name),
    ...option("description", description),
    ...option("expiry", expiration),
    ...option("policy", policyInput && "/dev/stdin"),
  );
  return (
    <FormDialog
      wide={isRestricted}
      title={existing ? "Edit access key" : "Create access key"}
      submitLabel={existing ? "Save" : "Create"}
      command={policyInput ? withInput(line, policyInput) : line}
      onSubmit={save}
    >
      <TextField label="Name" placeholder="The application that uses this key" {...bind("name")} />
      <TextField label="Description" {...bind("description")} />
      {canSelectOwner && (
        <SuggestField
          label="Owner"
          placeholder="Yourself"
          load={listUserNames}
          {...bind("owner")}
        />
      )}
      <ExpiryField isEdit={Boolean(existing)} {...bind("expiry")} />
      <Checkbox
        label="Restrict with a policy"
        hint="Otherwise the key has all permissions of its owner."
        checked={isRestricted}
        onChange={setRestricted}
      />
      {isRestricted && <PolicyEditor {...bind("policyText")} />}
    </FormDialog>
  );
}
