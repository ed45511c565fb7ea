import { useState } from "preact/hooks";
import { admin } from "../../api/client";
import { ALIAS, command } from "../../format";
import { config, mayAny } from "../../session";
import { Button, FormDialog, Select, TextField, openDialog } from "../../ui";
import { useFields } from "../common/fields";
import { Panel } from "../common/layout";
import { CopyField } from "../common/secrets";
import { Targets } from "../settings/targets";
import { listPolicyNames } from "./api";
import { NamePicker } from "./assignments";

export function Providers() {
  const callback = new URL("oauth_callback", config.value?.consoleUrl ?? location.href);
  return (
    <>
      <Panel title="OpenID Connect" description="Each provider gets a button on the sign-in page.">
        <Targets subsystem="identity_openid" noun="OIDC provider" />
        <CopyField label="Redirect URI to register with the provider" value={callback.href} />
      </Panel>
      <Panel
        title="LDAP"
        description="Directory users can sign in once a policy is attached to them or to one of their groups."
      >
        <Targets subsystem="identity_ldap" noun="LDAP server">
          <Button
            hidden={!mayAny(["admin:UpdatePolicyAssociation", "admin:AttachUserOrGroupPolicy"])}
            onClick={() => openDialog(<AttachLdapDialog />)}
          >
            Attach policies
          </Button>
        </Targets>
      </Panel>
      <Panel
        title="Identity plugin"
        description="An external service that validates custom tokens for STS."
      >
        <Targets subsystem="identity_plugin" noun="identity plugin" />
      </Panel>
    </>
  );
}

function AttachLdapDialog() {
  const [{ kind, name }, bind] = useFields({ kind: "group", name: "" });
  const [policies, setPolicies] = useState<string[]>([]);
  return (
    <FormDialog
      title="Attach policies"
      submitLabel="Attach"
      success="Policies attached"
      disabled={policies.length === 0}
      command={command("idp", "ldap", "policy", "attach", ALIAS, ...policies, `--${kind}`, name)}
      onSubmit={() => admin("POST", "idp/ldap/policy/attach", { json: { policies, [kind]: name } })}
    >
      <Select
        label="Attach to"
        options={[
          { value: "group", label: "LDAP group" },
          { value: "user", label: "LDAP user" },
        ]}
        {...bind("kind")}
      />
      <TextField
        label={kind === "group" ? "Group DN" : "Login name or DN"}
        required
        {...bind("name")}
      />
      <NamePicker label="Policies" load={listPolicyNames} value={policies} onChange={setPolicies} />
    </FormDialog>
  );
}
