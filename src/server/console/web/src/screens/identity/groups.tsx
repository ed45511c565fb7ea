import { Plus, UsersRound } from "lucide-preact";
import { useState } from "preact/hooks";
import { createNew, type Stored } from "../../api/change";
import { admin } from "../../api/client";
import type { GroupInfo } from "../../api/schema";
import { visible } from "../../format";
import { href, navigate, route } from "../../router";
import { may } from "../../session";
import {
  Async,
  Button,
  Empty,
  FormDialog,
  Table,
  TextField,
  confirmAction,
  openDialog,
  useQuery,
} from "../../ui";
import { DetailHeading, EnabledStatus, Intro, capitalize } from "../common/layout";
import {
  addMembers,
  changeNames,
  fetchGroup,
  groupChange,
  listAttachments,
  listGroups,
  listPolicyNames,
  listUserNames,
  realmOf,
  removeMembers,
  setPolicies,
  splitNames,
} from "./api";
import {
  AssignmentCard,
  groupCommand,
  mayAttachPolicies,
  mayChangeMembers,
  NameLink,
  NameLinks,
  NamePicker,
  PoliciesCard,
  policyCommands,
} from "./assignments";
import { GroupStatus } from "./group-status";

const listBuiltinUsers = async () =>
  (await listUserNames()).filter((name) => realmOf(name) === "builtin");

export function Groups() {
  const { name } = route.value.query;
  return name ? <GroupDetails name={name} /> : <GroupList />;
}

async function loadGroups() {
  const [names, { groupMappings }] = await Promise.all([listGroups(), listAttachments()]);
  const policies = new Map(groupMappings.map((mapping) => [mapping.group, mapping.policies]));
  return names.map((name) => ({ name, policies: policies.get(name) }));
}

function GroupList() {
  return (
    <>
      <Intro text="Members have the policies of their groups in addition to their own.">
        <Button
          variant="primary"
          icon={Plus}
          hidden={!may("admin:AddUserToGroup")}
          onClick={() => openDialog(<CreateGroupDialog />)}
        >
          Create group
        </Button>
      </Intro>
      <Async query={useQuery(loadGroups, [])}>
        {(groups) => (
          <Table
            label="Groups"
            rows={groups}
            rowKey={(group) => group.name}
            search={(group) => group.name}
            empty={
              <Empty icon={UsersRound} title="No groups yet">
                Create a group to give several users the same policies.
              </Empty>
            }
            columns={[
              {
                header: "Name",
                cell: ({ name }) => <NameLink kind="groups" name={name} />,
                sort: (group) => group.name,
              },
              { header: "Status", cell: ({ name }) => <GroupStatus name={name} /> },
              {
                header: "Policies",
                cell: (group) => <NameLinks kind="policies" names={group.policies} />,
              },
            ]}
          />
        )}
      </Async>
    </>
  );
}

function GroupDetails({ name }: { name: string }) {
  const query = useQuery(() => fetchGroup(name), [name]);
  return (
    <Async query={query}>
      {(shown) => {
        const group = shown.value;
        return (
          <>
            <DetailHeading title={name} back={href("identity/groups")}>
              <EnabledStatus enabled={group.status === "enabled"} />
              <Button
                hidden={
                  !may(group.status === "enabled" ? "admin:DisableGroup" : "admin:EnableGroup")
                }
                onClick={() => confirmStatusChange(shown)}
              >
                {group.status === "enabled" ? "Disable" : "Enable"}
              </Button>
              <Button
                hidden={!may("admin:RemoveUserFromGroup")}
                onClick={() => confirmDelete(shown)}
              >
                Delete
              </Button>
            </DetailHeading>
            <PoliciesCard
              kind="group"
              name={name}
              policies={splitNames(group.policy)}
              apply={(guard, send) => changeNames(guard, groupChange(shown, send))}
            />
            <AssignmentCard
              title="Members"
              kind="users"
              names={group.members}
              load={listBuiltinUsers}
              readOnly={
                realmOf(name) !== "builtin" || !mayChangeMembers() || !may("admin:ListUsers")
              }
              save={async ({ added, removed }, guard) => {
                for (const [send, users] of [
                  [addMembers, added],
                  [removeMembers, removed],
                ] as const) {
                  if (users.length)
                    await changeNames(
                      guard,
                      groupChange(shown, (it) => send(name, users, it)),
                    );
                }
              }}
              commands={({ added, removed }) => [
                ...added.map((user) => groupCommand("add", name, user)),
                ...removed.map((user) => groupCommand("remove", name, user)),
              ]}
            />
          </>
        );
      }}
    </Async>
  );
}

function confirmStatusChange(shown: Stored<GroupInfo>) {
  const { name, status } = shown.value;
  const verb = status === "enabled" ? "disable" : "enable";
  confirmAction({
    title: `${capitalize(verb)} ${visible(name)}?`,
    message: "A disabled group grants nothing to its members. Its Deny statements still apply.",
    submitLabel: capitalize(verb),
    success: `Group ${verb}d`,
    danger: verb === "disable",
    command: groupCommand(verb, name),
    onSubmit: (guard) =>
      guard(
        groupChange(shown, (headers) =>
          admin("PUT", "set-group-status", { headers, query: { group: name, status: `${verb}d` } }),
        ),
      ),
  });
}

function confirmDelete(shown: Stored<GroupInfo>) {
  const { name, members } = shown.value;
  // Only an empty group can be deleted.
  const steps = members.length ? [members, []] : [[]];
  confirmAction({
    title: `Delete ${visible(name)}?`,
    message: (
      <>
        <p>The members keep their accounts, but the group's policies no longer apply to them.</p>
        <p>
          Members: <NameLinks kind="users" names={members} limit={20} />
        </p>
      </>
    ),
    submitLabel: "Delete",
    success: "Group deleted",
    command: steps.map((users) => groupCommand("remove", name, ...users)).join("\n"),
    onSubmit: async (guard) => {
      await guard(
        groupChange(shown, async (condition, current) => {
          await removeMembers(name, current.members, condition);
          if (current.members.length > 0) await removeMembers(name, []);
        }),
      );
      navigate(href("identity/groups"));
    },
  });
}

export function CreateGroupDialog() {
  const [name, setName] = useState("");
  const [members, setMembers] = useState<string[]>([]);
  const [selectedPolicies, selectPolicies] = useState<string[]>([]);
  const create = async () => {
    await createNew("A group", (condition) => addMembers(name, members, condition));
    if (selectedPolicies.length) await setPolicies("group", name, selectedPolicies);
  };
  // The commands would change an existing group.
  const isTaken = useQuery(listGroups, []).data?.includes(name);
  const commands = [
    groupCommand("add", name, ...members),
    ...policyCommands("attach", "group", name, selectedPolicies),
  ];
  return (
    <FormDialog
      title="Create group"
      submitLabel="Create"
      success="Group created"
      command={isTaken ? undefined : commands.join("\n")}
      onSubmit={create}
    >
      <TextField
        label="Group name"
        hint="Up to 128 characters, without commas or surrounding spaces."
        required
        value={name}
        onChange={setName}
      />
      {may("admin:ListUsers") && (
        <NamePicker label="Members" load={listBuiltinUsers} value={members} onChange={setMembers} />
      )}
      {mayAttachPolicies() && (
        <NamePicker
          label="Policies"
          load={listPolicyNames}
          value={selectedPolicies}
          onChange={selectPolicies}
        />
      )}
    </FormDialog>
  );
}
