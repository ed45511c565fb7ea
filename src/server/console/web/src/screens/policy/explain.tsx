import { ShieldQuestion } from "lucide-preact";
import { useState } from "preact/hooks";
import { admin } from "../../api/client";
import type { ExplainRequest, StatementResult } from "../../api/schema";
import { ALIAS, command, visible } from "../../format";
import { may } from "../../session";
import {
  Async,
  Badge,
  Card,
  Checkbox,
  CodeBlock,
  Empty,
  Form,
  Notice,
  PairsEditor,
  Status,
  TextField,
  useQuery,
} from "../../ui";
import { option } from "../common/commands";
import { BucketField, SuggestField, useFields } from "../common/fields";
import { listUserNames } from "../identity/api";
import { formatPolicy } from "./document";
import { listActions } from "./editor";
import "./policy.css";

/** Unsaved policies to evaluate in place of the stored ones. */
export type Drafts = Pick<ExplainRequest, "draftPolicies" | "draftBucketPolicy">;

const SOURCES = {
  identity: "Policy",
  disabledGroup: "Disabled group's policy",
  bucket: "Policy of bucket",
  inline: "Inline policy",
};

const OUTCOMES = {
  matched: "Matches",
  action: "Action does not match",
  principal: "Principal does not match",
  resource: "Resource does not match",
  condition: "Condition not met",
};

interface Props {
  /** Initial field values. With an `action`, the request is evaluated immediately. */
  initial: Record<string, string | undefined>;
  drafts?: Drafts;
}

/** A form that describes a request, followed by the statements that allow or deny it. */
export function Explainer({ initial, drafts }: Props) {
  const [fields, bind] = useFields({
    user: initial.user ?? "",
    action: initial.action ?? "s3:GetObject",
    bucket: initial.bucket ?? "",
    key: initial.key ?? "",
  });
  const [anonymous, setAnonymous] = useState(initial.anonymous === "true");
  const [pairs, setPairs] = useState<{ key: string; value: string }[]>([]);
  const context: Record<string, string[]> = Object.create(null);
  for (const { key, value } of pairs) if (key) (context[key] ??= []).push(value);
  const request = {
    action: fields.action,
    bucket: fields.bucket || undefined,
    key: fields.key || undefined,
    user: (!anonymous && fields.user) || undefined,
    anonymous,
    context,
    ...drafts,
  };
  const mayNameOthers = may("admin:GetUser") && may("admin:GetPolicy");
  const [submitted, setSubmitted] = useState(initial.action ? request : undefined);
  const line = command(
    "admin",
    "access",
    "explain",
    [ALIAS, fields.bucket, fields.key].filter(Boolean).join("/"),
    fields.action,
    anonymous && "--anonymous",
    ...option("user", request.user),
    ...pairs.flatMap(({ key, value }) => option("context", `${key}=${value}`)),
  );
  return (
    <>
      <Card>
        <Form
          submitLabel="Explain"
          command={drafts ? undefined : line}
          onSubmit={async () => setSubmitted(request)}
        >
          {(mayNameOthers || initial.anonymous) && (
            <Checkbox label="Anonymous request" checked={anonymous} onChange={setAnonymous} />
          )}
          <div class="field-columns">
            {!anonymous && (mayNameOthers || initial.user) && (
              <SuggestField
                label="User or access key"
                placeholder="Yourself"
                load={listUserNames}
                {...bind("user")}
              />
            )}
            <SuggestField label="Action" required load={listActions} {...bind("action")} />
            <BucketField {...bind("bucket")} />
            <TextField label="Object key or prefix" {...bind("key")} />
          </div>
          <PairsEditor noun="condition" pairs={pairs} onChange={setPairs} />
        </Form>
      </Card>
      {submitted ? (
        <Verdict request={submitted} />
      ) : (
        !drafts && (
          <Empty icon={ShieldQuestion} title="Describe a request">
            The server evaluates it against the policies without executing it.
          </Empty>
        )
      )}
    </>
  );
}

function Verdict({ request }: { request: object }) {
  const query = useQuery(
    (signal) => admin("POST", "access/explain", { json: request, signal }),
    [request],
  );
  return (
    <section class="stack" aria-label="Verdict" aria-live="polite">
      <Async query={query}>
        {({ allowed, summary, statements }) => (
          <>
            <Notice tone={allowed ? "ok" : "danger"} title={allowed ? "Allowed" : "Denied"}>
              {visible(summary)}
            </Notice>
            {statements.map((result) => (
              <StatementDetails result={result} />
            ))}
          </>
        )}
      </Async>
    </section>
  );
}

function StatementDetails({ result }: { result: StatementResult }) {
  const { effect, outcome, decisive, index, sid, statement } = result;
  const tone = !decisive ? "neutral" : effect === "Allow" ? "ok" : "danger";
  return (
    <details class="statement-result" open={decisive || outcome === "condition"}>
      <summary>
        <span class="grow">
          {SOURCES[result.source]} <strong>{visible(result.policy)}</strong>
          {index != null && `, statement ${index + 1}`}
          {sid && ` (${visible(sid)})`}
        </span>
        {result.draft && <Badge>Draft</Badge>}
        <Badge>{effect}</Badge>
        <Status tone={tone}>{decisive ? "Decides" : OUTCOMES[outcome]}</Status>
      </summary>
      <div class="stack">
        {result.failedConditions?.map(({ operator, key, expected, actual }) => (
          <Notice
            tone="warning"
            title={`${key} must satisfy ${operator} ${expected.map((value) => value || '""').join(", ")}`}
          >
            The request has{" "}
            {actual.length
              ? visible(actual.map((value) => value || "an empty value").join(", "))
              : "no value for it"}
            .
          </Notice>
        ))}
        {statement ? (
          <CodeBlock text={formatPolicy(statement)} />
        ) : (
          <p class="muted">You do not have permission to read this policy.</p>
        )}
      </div>
    </details>
  );
}
