import { Plus } from "lucide-preact";
import { useState } from "preact/hooks";
import { admin, adminText } from "../../api/client";
import { ALIAS, command, visible } from "../../format";
import { href, navigate, route } from "../../router";
import { may } from "../../session";
import {
  Async,
  Button,
  CodeBlock,
  Empty,
  Menu,
  Table,
  TextField,
  confirmAction,
  useQuery,
} from "../../ui";
import { withInput } from "../common/commands";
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

const fetchPolicy = (name: string) => adminText("GET", "info-canned-policy", { query: { name } });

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
  const [policies, { policyMappings }] = await Promise.all([listPolicies(), listAttachments()]);
  return Object.entries(policies).map(([name, policy]) => {
    const mappings = policyMappings.filter((mapping) => mapping.policy === name);
    return {
      name,
      policy,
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
              { header: "", cell: (row) => <PolicyMenu name={row.name} /> },
            ]}
          />
        )}
      </Async>
    </>
  );
}

function PolicyMenu({ name }: { name: string }) {
  const remove = () =>
    confirmAction({
      title: `Delete ${visible(name)}?`,
      message: "This cannot be undone. A modified built-in policy returns to its original content.",
      submitLabel: "Delete",
      success: "Policy deleted",
      command: command("admin", "policy", "remove", ALIAS, name),
      onSubmit: () => admin("DELETE", "remove-canned-policy", { query: { name } }),
    });
  const duplicate = () => navigate(href("identity/policies/new", { from: name }));
  return (
    <Menu
      label={`Actions for ${visible(name)}`}
      items={[
        { label: "Duplicate", hidden: !may("admin:CreatePolicy"), onSelect: duplicate },
        { label: "Delete", hidden: !may("admin:DeletePolicy"), danger: true, onSelect: remove },
      ]}
    />
  );
}

/** Edits the policy `name`, or else a new one that starts as a copy of `template`. */
function PolicyPage({ name, template }: { name?: string; template?: string }) {
  const source = name ?? template;
  const query = useQuery(
    async () => (source ? reformatPolicy(await fetchPolicy(source)) : formatPolicy(createPolicy())),
    [source],
  );
  return (
    <>
      <DetailHeading title={name ?? "New policy"} back={href("identity/policies")} />
      <Async query={query}>{(text) => <PolicyDraft existingName={name} initial={text} />}</Async>
    </>
  );
}

function PolicyDraft({ existingName, initial }: { existingName?: string; initial: string }) {
  const [name, setName] = useState(existingName ?? "");
  const [draft, setDraft] = useState(initial);
  const save = async () => {
    if (!existingName && (await listPolicyNames()).includes(name))
      throw new Error("A policy with this name already exists. Choose another name.");
    await admin("PUT", "add-canned-policy", { query: { name }, body: draft });
    navigate(href("identity/policies"));
  };
  if (!may("admin:CreatePolicy")) return <CodeBlock text={initial} />;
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
        disabled={existingName ? draft === initial : !name}
        command={withInput(command("admin", "policy", "create", ALIAS, name, "/dev/stdin"), draft)}
        load={async () => (existingName ? fetchPolicy(name) : "")}
        save={save}
      />
    </>
  );
}
