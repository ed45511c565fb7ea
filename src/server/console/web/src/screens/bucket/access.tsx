import { Globe, Lock, Trash2 } from "lucide-preact";
import { type Guard, mapStored, type Stored } from "../../api/change";
import { admin } from "../../api/client";
import type { UserAccess } from "../../api/schema";
import { visible } from "../../format";
import { href } from "../../router";
import { may, s3Endpoint, session } from "../../session";
import {
  Async,
  Badge,
  Button,
  Empty,
  FormDialog,
  IconButton,
  Notice,
  Select,
  Status,
  Table,
  confirmAction,
  openDialog,
  useQuery,
} from "../../ui";
import { useFields } from "../common/fields";
import { capitalize } from "../common/layout";
import { KeyField } from "../common/patterns";
import { type Policy, S3_ARN, formatPolicy, parsePolicy } from "../policy/document";
import { fetchBucketPolicy, saveBucketPolicy } from "./api";
import { setPolicyCommand } from "./policy";
import {
  PUBLIC_LEVELS,
  type PublicRule,
  addPublicPrefix,
  listPublicRules,
  removePublicRule,
} from "./public-rules";
import { Restrictions } from "./restrictions";

export async function loadPolicy(bucket: string, signal?: AbortSignal): Promise<Stored<Policy>> {
  return mapStored(await fetchBucketPolicy(bucket, signal), (text) => {
    const policy = parsePolicy(text);
    if (!policy) throw new Error("The bucket policy cannot be parsed. Open the Policy tab.");
    return policy;
  });
}

/** Returns the form props that apply `change` to the policy as stored at the time of submission. */
export function policyChange(
  bucket: string,
  shown: Stored<Policy>,
  change: (policy: Policy) => Policy,
) {
  return {
    command: setPolicyCommand(bucket, formatPolicy(change(shown.value))),
    onSubmit: (guard: Guard) =>
      guard({
        what: "The bucket",
        shown,
        read: () => loadPolicy(bucket),
        describe: () => "",
        write: (current, condition) =>
          saveBucketPolicy(bucket, formatPolicy(change(current)), condition),
      }),
  };
}

export function Access({ bucket }: { bucket: string }) {
  const query = useQuery((signal) => loadPolicy(bucket, signal), [bucket]);
  return (
    <>
      {may("s3:GetBucketPolicy", { bucket }) && (
        <Async query={query}>{(policy) => <PublicRules bucket={bucket} policy={policy} />}</Async>
      )}
      <Restrictions bucket={bucket} />
      {may("admin:ListUsers") && may("admin:GetUser") && may("admin:GetPolicy") && (
        <AccessList bucket={bucket} />
      )}
    </>
  );
}

function describeScope({ resource, prefixes }: PublicRule): string {
  const name = resource.replace(S3_ARN, "") || "All resources not excluded";
  return visible(prefixes.map((prefix) => `${name}/${prefix}`).join(", ") || name);
}

function PublicRules({ bucket, policy }: { bucket: string; policy: Stored<Policy> }) {
  const isBlocked = session.value?.blocksPublicAccess;
  const remove = (rule: PublicRule) =>
    confirmAction({
      title: "Remove this rule?",
      message: `Anonymous users lose the access that it grants to ${describeScope(rule)}.`,
      submitLabel: "Remove",
      success: "Rule removed",
      ...policyChange(bucket, policy, (current) => removePublicRule(current, rule)),
    });
  return (
    <>
      <div class="intro">
        <h2>Public access</h2>
        <Button
          icon={Globe}
          hidden={!may("s3:PutBucketPolicy", { bucket })}
          disabled={isBlocked}
          onClick={() => openDialog(<PublicPrefixDialog bucket={bucket} policy={policy} />)}
        >
          Add public prefix
        </Button>
      </div>
      {isBlocked && (
        <Notice tone="warning">
          This deployment has blocked public access to all buckets. Public rules grant nothing to
          anonymous callers.
        </Notice>
      )}
      <Table
        label="Public access"
        rows={listPublicRules(policy.value)}
        rowKey={(rule) => rule.statementText + rule.resource}
        empty={
          <Empty icon={Lock} title="No public prefixes">
            To share objects for a limited time, create a share link instead.
          </Empty>
        }
        columns={[
          { header: "Resource", cell: (rule) => <span class="mono">{describeScope(rule)}</span> },
          {
            header: "Anyone can",
            cell: (rule) => (
              <>
                {rule.actions.join(", ") || "All actions not excluded"}{" "}
                {rule.isConditional && rule.prefixes.length === 0 && <Badge>Conditional</Badge>}
              </>
            ),
          },
          {
            header: "",
            cell: (rule) => (
              <IconButton
                icon={Trash2}
                hidden={!may("s3:PutBucketPolicy", { bucket })}
                label={`Remove the rule for ${describeScope(rule)}`}
                onClick={() => remove(rule)}
              />
            ),
          },
        ]}
      />
    </>
  );
}

function PublicPrefixDialog({ bucket, policy }: { bucket: string; policy: Stored<Policy> }) {
  const [{ prefix, level }, bind] = useFields({ prefix: "", level: "download" });
  return (
    <FormDialog
      title="Add public prefix"
      submitLabel="Make public"
      success="Public access added"
      {...policyChange(bucket, policy, (current) =>
        addPublicPrefix(current, bucket, prefix, level),
      )}
    >
      <KeyField
        label="Prefix"
        hint="Such as assets/. Leave empty for the whole bucket."
        {...bind("prefix")}
      />
      <Select label="Anyone can" options={PUBLIC_LEVELS} {...bind("level")} />
      <Notice tone="warning">
        This needs no credentials, and applies to every URL that starts with{" "}
        <span class="mono">{visible(`${s3Endpoint()}/${bucket}/${prefix}`)}</span>
      </Notice>
    </FormDialog>
  );
}

function AccessList({ bucket }: { bucket: string }) {
  const query = useQuery(
    () =>
      admin("GET", "access/bucket", {
        query: { bucket },
      }),
    [bucket],
  );
  const permissionColumns = (["list", "read", "write", "delete"] as const).map((name) => ({
    header: capitalize(name),
    cell: (entry: UserAccess) => {
      if (entry.conditional?.includes(name)) return <Status tone="info">Conditional</Status>;
      if (entry.partial?.includes(name)) return <Status tone="info">Partly</Status>;
      return entry[name] ? <Status tone="ok">Yes</Status> : <span class="muted">No</span>;
    },
  }));
  return (
    <>
      <div class="intro">
        <h2>Who has access</h2>
        <p class="muted">
          A narrower row overrides a wider one. Root, OIDC users and share links are not listed.
          Select a user to see why.
        </p>
      </div>
      <Async query={query}>
        {({ entries, truncated, hasAcls }) => (
          <>
            {hasAcls && (
              <Notice tone="info">
                ACLs are enabled, so anyone can also read the objects that have a public ACL.
              </Notice>
            )}
            {truncated && (
              <Notice tone="warning">
                This list is incomplete. Use Explain access to check a particular user.
              </Notice>
            )}
            <Table
              label="Users with access"
              rows={entries}
              rowKey={(entry) => JSON.stringify([entry.user, entry.prefix, entry.pattern])}
              empty={<Empty title="No user has access" />}
              columns={[
                {
                  header: "User",
                  cell: ({ user, prefix, pattern }) =>
                    user ? (
                      <a
                        href={href("identity/explain", {
                          user,
                          action: "s3:GetObject",
                          bucket,
                          key: pattern ?? prefix,
                        })}
                      >
                        {visible(user)}
                      </a>
                    ) : (
                      <Status tone="warning">Anonymous</Status>
                    ),
                },
                {
                  header: "Keys",
                  cell: (entry) =>
                    visible(entry.pattern ?? entry.prefix) || (
                      <span class="muted">Whole bucket</span>
                    ),
                },
                ...permissionColumns,
              ]}
            />
          </>
        )}
      </Async>
    </>
  );
}
