import { useState } from "preact/hooks";
import { editedFields, editFields, type Guard, mapStored } from "../../api/change";
import { admin } from "../../api/client";
import type { AccessKeyInfo } from "../../api/schema";
import { ALIAS, command } from "../../format";
import { Checkbox, FormDialog, TextField, openDialog } from "../../ui";
import { operands, option, withInput } from "../common/commands";
import { SuggestField, useFields } from "../common/fields";
import { SecretDialog } from "../common/secrets";
import { parsePolicy, reformatPolicy } from "../policy/document";
import { PolicyEditor } from "../policy/editor";
import { createKey, describeKey, fetchKey, keyFields, listUserNames } from "./api";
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

  const shown = existing && keyFields(existing);
  const draft = {
    name,
    description,
    policy: isRestricted ? reformatPolicy(policyText) : "",
    expiration: expiration ?? shown?.expiration ?? "",
  };
  const isEdited = (field: keyof typeof draft) => editedFields(shown ?? {}, draft).includes(field);

  const save = async (guard: Guard) => {
    const policy = isRestricted ? parsePolicy(policyText) : undefined;
    if (isRestricted && !policy?.Statement.length)
      throw new Error(
        "The policy is empty, is not valid JSON, or repeats a key. Correct it, or remove the restriction.",
      );
    if (existing && shown) {
      const { accessKey } = existing;
      const json = {
        newName: isEdited("name") ? name : undefined,
        newDescription: isEdited("description") ? description : undefined,
        newExpiration: expiration,
        // An empty document removes the policy.
        newPolicy: isEdited("policy") ? (policy ?? {}) : undefined,
      };
      await guard(
        editFields({
          what: "The access key",
          shown: { value: shown },
          draft,
          read: async () => mapStored(await fetchKey(accessKey), keyFields),
          describe: describeKey,
          write: (_, headers) =>
            admin("POST", "update-service-account", { query: { accessKey }, headers, json }),
        }),
      );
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

  const policyInput = isEdited("policy") && (draft.policy || (existing && "{}"));
  const line = command(
    "admin",
    "accesskey",
    existing ? "edit" : "create",
    ALIAS,
    ...option("name", isEdited("name") && name),
    ...option("description", isEdited("description") && description),
    ...option("expiry", expiration),
    ...option("policy", policyInput && "/dev/stdin"),
    ...operands(...[existing?.accessKey ?? owner].filter(Boolean)),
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
