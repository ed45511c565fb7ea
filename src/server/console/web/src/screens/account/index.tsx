import { visible } from "../../format";
import { href } from "../../router";
import { may, OWN_ACCOUNT, session } from "../../session";
import { Button, Card, Facts, Page, Time, openDialog } from "../../ui";
import { UserKeys } from "../identity/keys";
import { ChangePasswordDialog } from "./password";

const ACCOUNT_TYPES: Record<string, string> = {
  root: "Root",
  builtin: "Built-in user",
  ldap: "LDAP",
  openid: "OpenID Connect",
};

export default function Account() {
  if (!session.value) return null;
  const { user, provider, policies, groups, expiration } = session.value;
  const actions = (
    <>
      <Button href={href("identity/explain")}>Explain my access</Button>
      {["root", "builtin"].includes(provider) && may("admin:CreateUser", OWN_ACCOUNT) && (
        <Button onClick={() => openDialog(<ChangePasswordDialog />)}>Change password</Button>
      )}
    </>
  );
  return (
    <Page title="My account" actions={actions}>
      <Card>
        <Facts
          items={[
            ["User", visible(user)],
            ["Account type", ACCOUNT_TYPES[provider] ?? provider],
            [
              "Policies",
              provider === "root" ? "Full access" : visible(policies.join(", ")) || "None",
            ],
            ["Groups", visible(groups.join(", "))],
            ["Session expires", expiration && <Time value={expiration} />],
          ]}
        />
      </Card>
      <UserKeys />
    </Page>
  );
}
