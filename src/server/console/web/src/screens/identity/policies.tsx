import { Plus } from "lucide-preact";
import { useState } from "preact/hooks";
import { type Condition, createNew, type Guard, mapStored, type Stored } from "../../api/change";
import { admin, adminFetch, storedText } from "../../api/client";
import { ALIAS, command, visible } from "../../format";
import { href, navigate, route } from "../../router";
import { may } from "../../session";
import { useUnsaved } from "../../unsaved";
import {
  Async,
  Button,
  CodeBlock,
  Empty,
  Menu,
  Table,
  TextField,
  confirmAction,
  useDraft,
  useQuery,
} from "../../ui";
import { operands, withInput } from "../common/commands";
import { DetailHeading, Intro } from "../common/layout";
import {
  type Policy,
  asList,
  createPolicy,
  formatPolicy,
  reformatPolicy,
} from "../policy/document";
import { PolicyEditor } from "../policy/editor";
import { DraftActions } from "../policy/review";
import { listAttachments, listPolicies, listPolicyNames } from "./api";
import { NameLink, NameLinks } from "./assignments";

const SUMMARY_ACTIONS_MAX = 3;

async function fetchPolicy(name: string): Promise<Stored<string>> {
  if (may("admin:GetPolicy")) {
    const response = await adminFetch("GET", "info-canned-policy", { query: { name } });
    return mapStored(await storedText(response), reformatPolicy);
  }
  const listed = Object.entries(await listPolicies()).find(([other]) => other === name);
  if (!listed) throw new Error("The policy has been deleted.");
  return { value: reformatPolicy(JSON.stringify(listed[1])) };
}

/** Describes a policy independently of the order of its keys, which listings do not keep. */
function describePolicy(text: string): string {
  const sorted = JSON.parse(text, (_, value) =>
    value?.constructor === Object
      ? Object.fromEntries(Object.entries(value).toSorted(([a], [b]) => a.localeCompare(b)))
      : value,
  );
  return formatPolicy(sorted);
}

export function Policies() {
  const { path, query } = route.value;
  return query.name || path[2] === "new" ? (
    <PolicyPage name={query.name} template={query.from} />
  ) : (
    <PolicyList />
  );
}

function summarizeActions(policy: Partial<Policy>): string {
  const actions = asList(policy.Statement).flatMap(({ Effect, Action }) =>
    asList(Action).map((action) => (Effect === "Deny" ? `Deny ${action}` : action)),
  );
  const hidden = actions.length - SUMMARY_ACTIONS_MAX;
  return (
    actions.slice(0, SUMMARY_ACTIONS_MAX).join(", ") + (hidden > 0 ? ` and ${hidden} more` : "")
  );
}

async function loadPolicies() {
  const [policies, { policyMappings }, builtIn] = await Promise.all([
    listPolicies(),
    listAttachments(),
    // A node of the previous release lacks this route.
    admin("GET", "built-in-policies").catch(() => ({})),
  ]);
  const replaced = new Map(Object.entries<boolean>(builtIn));
  return Object.entries(policies).map(([name, policy]) => {
    const mappings = policyMappings.filter((mapping) => mapping.policy === name);
    return {
      name,
      policy,
      isReplaced: replaced.get(name),
      users: mappings.flatMap(({ users }) => users),
      groups: mappings.flatMap(({ groups }) => groups),
    };
  });
}

function PolicyList() {
  return (
    <>
      <Intro text="A request needs a statement that allows it. A Deny overrides every Allow.">
        <Button
          variant="primary"
          icon={Plus}
          hidden={!may("admin:CreatePolicy")}
          href={href("identity/policies/new")}
        >
          Create policy
        </Button>
      </Intro>
      <Async query={useQuery(loadPolicies, [])}>
        {(policies) => (
          <Table
            label="Policies"
            rows={policies}
            rowKey={(row) => row.name}
            search={(row) => row.name}
            empty={<Empty title="No policies" />}
            columns={[
              {
                header: "Name",
                cell: ({ name }) => <NameLink kind="policies" name={name} />,
                sort: (row) => row.name,
              },
              {
                header: "Permissions",
                cell: (row) => <span class="muted">{summarizeActions(row.policy)}</span>,
                optional: true,
              },
              {
                header: "Users",
                cell: (row) => <NameLinks kind="users" names={row.users} limit={2} />,
              },
              {
                header: "Groups",
                cell: (row) => <NameLinks kind="groups" names={row.groups} limit={2} />,
                optional: true,
              },
              { header: "", cell: (row) => <PolicyMenu {...row} /> },
            ]}
          />
        )}
      </Async>
    </>
  );
}

interface PolicyMenuProps {
  name: string;
  policy: object;
  /** Whether a built-in policy has been modified. Undefined for other policies. */
  isReplaced?: boolean;
}

function PolicyMenu({ name, policy, isReplaced }: PolicyMenuProps) {
  const verb = isReplaced ? "Reset" : "Delete";
  const remove = () =>
    confirmAction({
      title: `${verb} ${visible(name)}?`,
      message: isReplaced
        ? "This built-in policy returns to its original content. Your changes are lost."
        : "This cannot be undone.",
      submitLabel: verb,
      success: isReplaced ? "Policy reset" : "Policy deleted",
      command: command("admin", "policy", "remove", ALIAS, ...operands(name)),
      onSubmit: (guard) =>
        guard({
          what: "The policy",
          shown: { value: reformatPolicy(JSON.stringify(policy)) },
          read: () => fetchPolicy(name),
          describe: describePolicy,
          write: (_, headers) =>
            admin("DELETE", "remove-canned-policy", { headers, query: { name } }),
        }),
    });
  const duplicate = () => navigate(href("identity/policies/new", { from: name }));
  return (
    <Menu
      label={`Actions for ${visible(name)}`}
      items={[
        { label: "Duplicate", hidden: !may("admin:CreatePolicy"), onSelect: duplicate },
        {
          label: verb,
          hidden: isReplaced === false || !may("admin:DeletePolicy"),
          danger: true,
          onSelect: remove,
        },
      ]}
    />
  );
}

/** Edits the policy `name`, or else a new one that starts as a copy of `template`. */
function PolicyPage({ name, template }: { name?: string; template?: string }) {
  const source = name ?? template;
  const query = useQuery(
    async () => (source ? fetchPolicy(source) : { value: formatPolicy(createPolicy()) }),
    [source],
  );
  return (
    <>
      <DetailHeading title={name ?? "New policy"} back={href("identity/policies")} />
      <Async query={query}>{(stored) => <PolicyDraft existingName={name} stored={stored} />}</Async>
    </>
  );
}

function PolicyDraft({ existingName, stored }: { existingName?: string; stored: Stored<string> }) {
  const [name, setName] = useState(existingName ?? "");
  const { shown, draft, isEdited, setDraft } = useDraft(stored);
  useUnsaved(!existingName && name !== "");
  // The command would replace an existing policy.
  const isTaken = useQuery<string[]>(
    async () => (existingName ? [] : listPolicyNames()),
    [],
  ).data?.includes(name);
  const line = command("admin", "policy", "create", ALIAS, ...operands(name, "/dev/stdin"));
  const save = async (guard: Guard) => {
    const send = (headers: Condition) =>
      admin("PUT", "add-canned-policy", { headers, query: { name }, body: draft });
    await (existingName
      ? guard({
          what: "The policy",
          shown,
          read: () => fetchPolicy(name),
          describe: reformatPolicy,
          write: (_, condition) => send(condition),
        })
      : createNew("A policy", send));
    navigate(href("identity/policies"), { isGuarded: false });
  };
  if (!may("admin:CreatePolicy")) return <CodeBlock text={stored.value} />;
  return (
    <>
      {!existingName && (
        <div class="split">
          <TextField
            label="Policy name"
            hint="Up to 128 characters, without commas or surrounding spaces."
            required
            value={name}
            onChange={setName}
          />
        </div>
      )}
      <PolicyEditor value={draft} onChange={setDraft} />
      <DraftActions
        draft={draft}
        drafts={{ draftPolicies: { [name || "New policy"]: draft } }}
        disabled={existingName ? !isEdited : !name}
        command={isTaken ? undefined : withInput(line, draft)}
        shown={existingName ? shown.value : ""}
        save={save}
      />
    </>
  );
}
