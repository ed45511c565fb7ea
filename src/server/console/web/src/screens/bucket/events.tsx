import { Bell, Plus, Trash2 } from "lucide-preact";
import { useState } from "preact/hooks";
import { admin } from "../../api/client";
import { fetchEventStatus } from "../../api/events";
import { childText, children, escapeXml, xmlRecord } from "../../api/xml";
import { ALIAS, command, visible } from "../../format";
import { may } from "../../session";
import {
  Async,
  Button,
  Checkbox,
  Empty,
  FormDialog,
  IconButton,
  Notice,
  Select,
  Status,
  type Tone,
  Table,
  TextField,
  confirmAction,
  openDialog,
  useQuery,
} from "../../ui";
import { option } from "../common/commands";
import { toggle } from "../common/fields";
import { Intro } from "../common/layout";
import { KeyField } from "../common/patterns";
import { ruleList, type StoredRule, type StoredRules } from "./api";

/** The groups of events, with their names in `event add --event`. */
const GROUPS = [
  { event: "s3:ObjectCreated:*", flag: "put", label: "Writes" },
  { event: "s3:ObjectRemoved:*", flag: "delete", label: "Deletions" },
  { event: "s3:ObjectAccessed:*", flag: "get", label: "Reads" },
  { event: "s3:Replication:*", flag: "replica", label: "Failed replication" },
];

const REFRESH_MS = 10_000;

/** The tone, label and consequence of each state of a target. */
const STATES: Record<string, [Tone, string, string?] | undefined> = {
  online: ["ok", "Online"],
  offline: ["danger", "Offline", "Events wait until it responds."],
  invalid: ["danger", "Invalid", "Its settings need correcting."],
  missing: ["warning", "Missing", "It is not configured."],
  disabled: ["neutral", "Disabled", "Delivery is paused."],
  denied: ["danger", "Denied", "It accepts no events of this bucket."],
};

function TargetState({ state = "" }: { state?: string }) {
  const [tone, label, consequence] = STATES[state] ?? (["neutral", "Unknown", ""] as const);
  return (
    <>
      <Status tone={tone}>{label}</Status>
      {consequence && <div class="small muted">{consequence}</div>}
    </>
  );
}

interface Rule extends StoredRule {
  id: string;
  arn: string;
  events: string[];
  prefix: string;
  suffix: string;
}

const findGroup = (event: string) => GROUPS.find((group) => group.event === event);

function parseRule(rule: Element): Rule {
  const filters = children(children(children(rule, "Filter")[0], "S3Key")[0], "FilterRule");
  const value = (name: string) =>
    childText(
      filters.find((filter) => childText(filter, "Name") === name),
      "Value",
    );
  return {
    id: childText(rule, "Id"),
    arn: childText(rule, "Queue"),
    events: children(rule, "Event").map((event) => event.textContent ?? ""),
    prefix: value("prefix"),
    suffix: value("suffix"),
  };
}

function formatRule(rule: Rule): string {
  const text = (name: string, value: string) => `<${name}>${escapeXml(value)}</${name}>`;
  const filters = (["prefix", "suffix"] as const)
    .filter((name) => rule[name])
    .map((name) => xmlRecord("FilterRule", { Name: name, Value: rule[name] }));
  return (
    "<QueueConfiguration>" +
    text("Id", rule.id) +
    `<Filter><S3Key>${filters.join("")}</S3Key></Filter>` +
    rule.events.map((event) => text("Event", event)).join("") +
    text("Queue", rule.arn) +
    "</QueueConfiguration>"
  );
}

const { fetchRules, changeRules } = ruleList<Rule>({
  name: "notification",
  readAction: "s3:GetBucketNotification",
  writeAction: "s3:PutBucketNotification",
  root: "NotificationConfiguration",
  element: "QueueConfiguration",
  keepsEmpty: true,
  parse: parseRule,
  format: formatRule,
});

/** Returns the command for a rule, unless it has events that `--event` cannot name. */
function ruleCommand(verb: "add" | "rm", bucket: string, rule: Rule) {
  const flags = rule.events.map((event) => findGroup(event)?.flag);
  if (flags.includes(undefined)) return undefined;
  return command(
    "event",
    verb,
    `${ALIAS}/${bucket}`,
    rule.arn,
    ...option("event", flags.join(",")),
    ...option("prefix", rule.prefix),
    ...option("suffix", rule.suffix),
  );
}

export function Events({ bucket }: { bucket: string }) {
  const query = useQuery((signal) => fetchRules(bucket, signal), [bucket]);
  const status = useQuery(
    (signal) => admin("GET", "events/bucket", { query: { bucket }, signal }),
    [bucket],
    { refreshMs: REFRESH_MS },
  );
  // An earlier state is no evidence once the request fails.
  const states = status.error ? undefined : status.data?.targets;
  const remove = (shown: StoredRules<Rule>, rule: Rule) =>
    confirmAction({
      title: "Remove this rule?",
      message: `New events are no longer sent to ${rule.arn}. Waiting events are still delivered.`,
      submitLabel: "Remove",
      success: "Rule removed",
      command: ruleCommand("rm", bucket, rule),
      onSubmit: (guard) =>
        changeRules(guard, bucket, { shown, affects: (it) => formatRule(it) === formatRule(rule) }),
    });
  return (
    <>
      <Intro text="Sends changes in this bucket to a webhook or message broker, at least once and in order for each key.">
        <Button
          icon={Plus}
          hidden={!may("s3:PutBucketNotification", { bucket })}
          disabled={!query.data}
          onClick={() =>
            query.data && openDialog(<RuleDialog bucket={bucket} shown={query.data} />)
          }
        >
          Add rule
        </Button>
      </Intro>
      {status.data?.isIncomplete && (
        <Notice tone="warning">Some nodes did not respond, and may not reach the targets.</Notice>
      )}
      <Async query={query}>
        {(shown) => (
          <Table
            label="Event rules"
            rows={shown.value.rules}
            rowKey={formatRule}
            empty={<Empty icon={Bell} title="No event rules" />}
            columns={[
              { header: "Target", cell: (rule) => rule.arn },
              { header: "State", cell: (rule) => <TargetState state={states?.[rule.arn]} /> },
              {
                header: "Events",
                cell: (rule) => rule.events.map((it) => findGroup(it)?.label ?? it).join(", "),
              },
              {
                header: "Keys",
                cell: ({ prefix, suffix }) =>
                  prefix || suffix ? visible(`${prefix}*${suffix}`) : "All",
              },
              {
                header: "",
                cell: (rule) => (
                  <IconButton
                    icon={Trash2}
                    hidden={!may("s3:PutBucketNotification", { bucket })}
                    label={`Remove the rule for ${rule.arn}`}
                    onClick={() => remove(shown, rule)}
                  />
                ),
              },
            ]}
          />
        )}
      </Async>
    </>
  );
}

/** Returns the enabled targets that allow the bucket, or none if the user may not list them. */
async function fetchArns(bucket: string, signal: AbortSignal): Promise<string[]> {
  const targets = may("admin:ServerInfo") ? (await fetchEventStatus(signal, bucket)).targets : [];
  return targets.filter((target) => target.endpoint).map((target) => target.arn);
}

function RuleDialog({ bucket, shown }: { bucket: string; shown: StoredRules<Rule> }) {
  const arns = useQuery((signal) => fetchArns(bucket, signal), [bucket]).data ?? [];
  const [fields, setFields] = useState<Rule>({
    id: "",
    arn: "",
    events: ["s3:ObjectCreated:*", "s3:ObjectRemoved:*"],
    prefix: "",
    suffix: "",
  });
  const rule = { ...fields, arn: fields.arn || (arns[0] ?? "") };
  const update = (change: Partial<Rule>) => setFields((old) => ({ ...old, ...change }));
  const bind = (name: "arn" | "prefix" | "suffix") => ({
    value: rule[name],
    onChange: (value: string) => update({ [name]: value }),
  });
  return (
    <FormDialog
      title="Add event rule"
      submitLabel="Add rule"
      success="Rule added"
      disabled={!rule.arn || rule.events.length === 0}
      command={ruleCommand("add", bucket, rule)}
      onSubmit={(guard) =>
        changeRules(guard, bucket, { shown, affects: () => false, replacement: rule })
      }
    >
      {arns.length > 0 ? (
        <Select
          label="Target"
          options={arns.map((arn) => ({ value: arn, label: arn }))}
          {...bind("arn")}
        />
      ) : (
        <TextField
          label="Target"
          hint="An ARN such as arn:minio:sqs::primary:webhook. Administrators add targets under Settings."
          required
          {...bind("arn")}
        />
      )}
      <div class="field-columns" role="group" aria-label="Events">
        {GROUPS.map(({ event, label }) => (
          <Checkbox
            key={event}
            label={label}
            checked={rule.events.includes(event)}
            onChange={() => update({ events: toggle(rule.events, event) })}
          />
        ))}
      </div>
      <div class="field-columns">
        <KeyField label="Key prefix" hasWildcards {...bind("prefix")} />
        <TextField label="Key suffix" {...bind("suffix")} />
      </div>
    </FormDialog>
  );
}
