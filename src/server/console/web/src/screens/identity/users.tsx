import { Plus, Users as UsersIcon } from "lucide-preact";
import { useState } from "preact/hooks";
import { admin } from "../../api/client";
import type { UserInfo } from "../../api/schema";
import { ALIAS, command, visible } from "../../format";
import { href, navigate, route } from "../../router";
import { may, session } from "../../session";
import {
  Async,
  Button,
  Empty,
  FormDialog,
  Menu,
  Notice,
  Status,
  Table,
  TextField,
  Time,
  confirmAction,
  openDialog,
  runAction,
  useQuery,
} from "../../ui";
import { useFields } from "../common/fields";
import { DetailHeading, EnabledStatus, Intro } from "../common/layout";
import { SECRET_LENGTH_MIN, SecretDialog, generateSecret } from "../common/secrets";
import {
  addMembers,
  listGroups,
  listPolicyNames,
  listUserNames,
  listUsers,
  realmOf,
  removeMembers,
  splitNames,
} from "./api";
import {
  AssignmentCard,
  mayAttachPolicies,
  mayChangeMembers,
  NameLink,
  NameLinks,
  NamePicker,
  PoliciesCard,
  policyCommands,
} from "./assignments";
import { UserKeys } from "./keys";
import { confirmRevokeSessions } from "./sessions";

export function Users() {
  const { name } = route.value.query;
  return name ? <UserDetails name={name} /> : <UserList />;
}

function UserStatus({ user }: { user: UserInfo }) {
  if (user.suspension) return <Status tone="warning">Suspended</Status>;
  return <EnabledStatus enabled={user.status === "enabled"} />;
}

function UserList() {
  return (
    <>
      <Intro text="A user's name and password work both in the console and as S3 credentials.">
        <Button
          variant="primary"
          icon={Plus}
          hidden={!may("admin:CreateUser")}
          onClick={() => openDialog(<CreateUserDialog />)}
        >
          Create user
        </Button>
      </Intro>
      <Async query={useQuery(listUsers, [])}>
        {(users) => (
          <Table
            label="Users"
            rows={users}
            rowKey={(user) => user.name}
            search={(user) => [user.name, user.policyName, user.memberOf].join(" ")}
            empty={
              <Empty icon={UsersIcon} title="No users yet">
                Create a user for each person, and keep root for emergencies.
              </Empty>
            }
            columns={[
              {
                header: "Name",
                cell: ({ name }) => <NameLink kind="users" name={name} />,
                sort: (user) => user.name,
              },
              {
                header: "Status",
                cell: (user) => <UserStatus user={user} />,
                sort: (user) => user.status,
              },
              {
                header: "Policies",
                cell: (user) => <NameLinks kind="policies" names={splitNames(user.policyName)} />,
                optional: true,
              },
              {
                header: "Groups",
                cell: (user) => <NameLinks kind="groups" names={user.memberOf} />,
                optional: true,
              },
              {
                header: "Modified",
                cell: (user) => <Time value={user.updatedAt} />,
                sort: (user) => user.updatedAt,
                optional: true,
              },
              { header: "", cell: (user) => <UserMenu name={user.name} status={user.status} /> },
            ]}
          />
        )}
      </Async>
    </>
  );
}

function UserDetails({ name }: { name: string }) {
  const query = useQuery(() => admin("GET", "user-info", { query: { accessKey: name } }), [name]);
  return (
    <Async query={query}>
      {(user) => (
        <>
          <DetailHeading title={name} back={href("identity/users")}>
            <UserStatus user={user} />
            <Button
              hidden={!may("admin:GetPolicy")}
              href={href("identity/explain", { user: name })}
            >
              Explain access
            </Button>
            <UserMenu name={name} status={user.status} />
          </DetailHeading>
          {user.suspension && <Notice tone="warning">{user.suspension}</Notice>}
          <div class="grid">
            <PoliciesCard kind="user" name={name} policies={splitNames(user.policyName)} />
            <AssignmentCard
              title="Groups"
              kind="groups"
              names={user.memberOf ?? []}
              load={listGroups}
              readOnly={
                realmOf(name) !== "builtin" || !mayChangeMembers() || !may("admin:ListGroups")
              }
              save={async ({ added, removed }) => {
                for (const group of added) await addMembers(group, [name]);
                for (const group of removed) await removeMembers(group, [name]);
              }}
              commands={({ added, removed }) => [
                ...added.map((group) => command("admin", "group", "add", ALIAS, group, name)),
                ...removed.map((group) => command("admin", "group", "remove", ALIAS, group, name)),
              ]}
            />
          </div>
          <UserKeys user={name} />
        </>
      )}
    </Async>
  );
}

function UserMenu({ name, status }: { name: string; status: string }) {
  const setStatus = (status: string) =>
    admin("PUT", "set-user-status", { query: { accessKey: name, status } });
  const disable = () =>
    confirmAction({
      title: `Disable ${visible(name)}?`,
      message:
        "The user's password, sessions, access keys and share links stop working until you enable the user again.",
      submitLabel: "Disable",
      success: "User disabled",
      command: command("admin", "user", "disable", ALIAS, name),
      onSubmit: () => setStatus("disabled"),
    });
  const remove = () =>
    confirmAction({
      title: `Delete ${visible(name)}?`,
      message:
        "This permanently deletes the user with all access keys and share links. Objects are kept.",
      submitLabel: "Delete",
      success: "User deleted",
      typeToConfirm: name,
      command: command("admin", "user", "remove", ALIAS, name),
      onSubmit: async () => {
        await admin("DELETE", "remove-user", { query: { accessKey: name } });
        navigate(href("identity/users"));
      },
    });
  const builtinItems = [
    {
      label: "Reset password",
      hidden: !may("admin:CreateUser"),
      onSelect: () => openDialog(<ResetPasswordDialog name={name} status={status} />),
    },
    status === "enabled"
      ? { label: "Disable", hidden: !may("admin:DisableUser"), onSelect: disable }
      : {
          label: "Enable",
          hidden: !may("admin:EnableUser"),
          onSelect: () => runAction(() => setStatus("enabled"), "User enabled"),
        },
  ];
  // Users cannot disable or delete themselves, and change their password on the account page.
  const isSelf = name === session.value?.user;
  const items = [
    ...(realmOf(name) === "builtin" && !isSelf ? builtinItems : []),
    {
      label: "Revoke sessions",
      hidden: !may("admin:RemoveServiceAccount"),
      onSelect: () => confirmRevokeSessions(name),
    },
    !isSelf && {
      label: "Delete",
      hidden: !may("admin:DeleteUser"),
      danger: true,
      onSelect: remove,
    },
  ];
  return <Menu label={`Actions for ${visible(name)}`} items={items} />;
}

/** Creates or updates a user. An empty password is generated and then shown once. */
async function saveUser(
  name: string,
  password: string,
  attributes: { status: string; policy?: string },
) {
  const secretKey = password || generateSecret();
  await admin("PUT", "add-user", {
    query: { accessKey: name },
    json: { secretKey, ...attributes },
  });
  if (!password)
    openDialog(
      <SecretDialog
        isUser
        title="Password generated"
        credentials={{ accessKey: name, secretKey }}
      />,
    );
}

function NewPasswordField(props: { value: string; onChange: (value: string) => void }) {
  return (
    <TextField
      label="Password"
      type="password"
      autoComplete="new-password"
      minLength={SECRET_LENGTH_MIN}
      hint={`At least ${SECRET_LENGTH_MIN} characters. Leave empty to generate one.`}
      {...props}
    />
  );
}

export function CreateUserDialog() {
  const [{ name, password }, bind] = useFields({ name: "", password: "" });
  const [policies, setPolicies] = useState<string[]>([]);
  const create = async () => {
    // The route would replace the password of an existing user.
    if ((await listUserNames()).includes(name))
      throw new Error("A user with this name already exists. Choose another name.");
    await saveUser(name, password, { status: "enabled", policy: policies.join(",") });
  };
  const commands = [
    command("admin", "user", "add", ALIAS, name),
    ...policyCommands("attach", "user", name, policies),
  ];
  return (
    <FormDialog
      title="Create user"
      submitLabel="Create"
      success="User created"
      command={commands.join("\n")}
      onSubmit={create}
    >
      <TextField label="User name" required minLength={3} {...bind("name")} />
      <NewPasswordField {...bind("password")} />
      {mayAttachPolicies() && (
        <NamePicker
          label="Policies"
          load={listPolicyNames}
          value={policies}
          onChange={setPolicies}
        />
      )}
    </FormDialog>
  );
}

function ResetPasswordDialog({ name, status }: { name: string; status: string }) {
  const [password, setPassword] = useState("");
  return (
    <FormDialog
      title={`Reset the password of ${visible(name)}`}
      submitLabel="Reset password"
      success="Password changed"
      command={command("admin", "user", "add", ALIAS, name)}
      onSubmit={() => saveUser(name, password, { status })}
    >
      <p>The old password and all of the user's sessions stop working. Access keys stay valid.</p>
      <NewPasswordField value={password} onChange={setPassword} />
    </FormDialog>
  );
}
