/** Shows and edits the relations between users, groups and policies. */

import { Fragment } from "preact";
import { useState } from "preact/hooks";
import type { Guard } from "../../api/change";
import { ALIAS, command, visible } from "../../format";
import { href } from "../../router";
import { may, mayAny } from "../../session";
import { Async, Button, Card, FormDialog, openDialog, useQuery } from "../../ui";
import { operands, option } from "../common/commands";
import { Checklist } from "../common/fields";
import { changePolicies, listPolicyNames, type Send } from "./api";
import { DisabledGroupMark } from "./group-status";

type Kind = "users" | "groups" | "policies";

const VIEW_ACTIONS = {
  users: "admin:GetUser",
  groups: "admin:GetGroup",
  policies: "admin:GetPolicy",
};

export const mayAttachPolicies = () =>
  may("admin:AttachUserOrGroupPolicy") && may("admin:ListUserPolicies");
export const mayChangeMembers = () => mayAny(["admin:AddUserToGroup", "admin:RemoveUserFromGroup"]);

export function NameLink({ kind, name }: { kind: Kind; name: string }) {
  if (!may(VIEW_ACTIONS[kind])) return <span>{visible(name)}</span>;
  return <a href={href(`identity/${kind}`, { name })}>{visible(name)}</a>;
}

export function NameLinks({
  kind,
  names = [],
  limit = 4,
}: {
  kind: Kind;
  names?: string[];
  limit?: number;
}) {
  if (names.length === 0) return <span class="muted">None</span>;
  return (
    <span class="name-links">
      {names.slice(0, limit).map((name) => (
        <Fragment key={name}>
          <NameLink kind={kind} name={name} />
          {kind === "groups" && <DisabledGroupMark name={name} />}
        </Fragment>
      ))}
      {names.length > limit && <span class="muted">and {names.length - limit} more</span>}
    </span>
  );
}

interface PickerProps {
  label: string;
  load: () => Promise<string[]>;
  value: string[];
  onChange: (names: string[]) => void;
}

/** A checklist of names that are loaded from the server. */
export function NamePicker({ load, ...checklist }: PickerProps) {
  return (
    <Async query={useQuery(load, [])}>
      {(names) => <Checklist options={names} {...checklist} />}
    </Async>
  );
}

interface Change {
  added: string[];
  removed: string[];
}

interface AssignmentProps {
  title: string;
  kind: Kind;
  names: string[];
  load: () => Promise<string[]>;
  save: (change: Change, guard: Guard) => Promise<unknown>;
  commands: (change: Change) => string[];
  readOnly?: boolean;
}

export function AssignmentCard(props: AssignmentProps) {
  const edit = (
    <Button onClick={() => openDialog(<AssignmentDialog {...props} />)}>
      Edit {props.title.toLowerCase()}
    </Button>
  );
  return (
    <Card title={props.title} actions={!props.readOnly && edit}>
      <NameLinks kind={props.kind} names={props.names} limit={200} />
    </Card>
  );
}

function AssignmentDialog({ title, names, load, save, commands }: AssignmentProps) {
  const [selected, setSelected] = useState(names);
  const added = selected.filter((name) => !names.includes(name));
  const removed = names.filter((name) => !selected.includes(name));
  const change = { added, removed };
  return (
    <FormDialog
      title={`Edit ${title.toLowerCase()}`}
      submitLabel="Save"
      success={`${title} saved`}
      disabled={added.length + removed.length === 0}
      command={commands(change).join("\n")}
      onSubmit={(guard) => save(change, guard)}
    >
      <NamePicker
        label={title}
        load={async () => [...new Set([...names, ...(await load())])]}
        value={selected}
        onChange={setSelected}
      />
    </FormDialog>
  );
}

/** Returns the command that attaches or detaches policies, or no command for an empty list. */
export function policyCommands(
  verb: "attach" | "detach",
  kind: string,
  name: string,
  policies: string[],
) {
  return policies.length
    ? [command("admin", "policy", verb, ALIAS, ...option(kind, name), ...operands(...policies))]
    : [];
}

export function groupCommand(verb: string, group: string, ...users: string[]): string {
  return command("admin", "group", verb, ALIAS, ...operands(group, ...users));
}

export function PoliciesCard({
  kind,
  name,
  policies,
  apply,
}: {
  kind: "user" | "group";
  name: string;
  policies: string[];
  /** Sends a change, provided that the user or group is the one that was shown. */
  apply: (guard: Guard, send: Send) => Promise<void>;
}) {
  return (
    <AssignmentCard
      title="Policies"
      kind="policies"
      names={policies}
      load={listPolicyNames}
      readOnly={!mayAttachPolicies()}
      save={(change, guard) =>
        apply(guard, (condition) => changePolicies(kind, name, change, condition))
      }
      commands={({ added, removed }) => [
        ...policyCommands("attach", kind, name, added),
        ...policyCommands("detach", kind, name, removed),
      ]}
    />
  );
}
