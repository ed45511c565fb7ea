import { CalendarClock, Plus } from "lucide-preact";
import { useState } from "preact/hooks";
import type { Guard } from "../../api/change";
import type { DryRunReport } from "../../api/schema";
import { ALIAS, command, formatBytes, formatCount, plural, visible } from "../../format";
import { may } from "../../session";
import {
  Async,
  Button,
  Checkbox,
  Dialog,
  Empty,
  ErrorNotice,
  Facts,
  Form,
  Notice,
  PairsEditor,
  Select,
  Table,
  TextField,
  Time,
  confirmAction,
  openDialog,
  useCloseDialog,
  useQuery,
} from "../../ui";
import { useUnsaved } from "../../unsaved";
import { option } from "../common/commands";
import { useFields } from "../common/fields";
import { EnabledStatus, Intro } from "../common/layout";
import { KeyField } from "../common/patterns";
import type { StoredRules } from "./api";
import {
  EMPTY_FIELDS,
  forecastDays,
  type Rule,
  changeRules,
  describeActions,
  describeFilter,
  dryRun,
  fetchRules,
} from "./lifecycle-rules";
import { RuleButtons } from "./rule-buttons";

const ACTION_LABELS: Record<string, string> = {
  "delete-object": "Delete permanently",
  "add-delete-marker": "Hide behind a delete marker",
  "delete-version": "Delete noncurrent version",
  "remove-delete-marker": "Remove delete marker",
  "abort-upload": "Abort upload",
};

const EXPIRATIONS = [
  { value: "", label: "Keep" },
  { value: "days", label: "Expire after a number of days" },
  { value: "date", label: "Expire from a date on" },
  { value: "markers", label: "Only remove delete markers that hide no version" },
];

export function Lifecycle({ bucket }: { bucket: string }) {
  const query = useQuery((signal) => fetchRules(bucket, signal), [bucket]);
  const edit = (rule?: Rule) =>
    query.data && openDialog(<RuleDialog bucket={bucket} shown={query.data} stored={rule} />);
  const remove = (shown: StoredRules<Rule>, { id }: Rule) =>
    confirmAction({
      title: "Remove this rule?",
      message: `${visible(id)} stops expiring objects. What it has deleted is not restored.`,
      submitLabel: "Remove rule",
      success: "Rule removed",
      command: command("ilm", "rule", "rm", `--id=${id}`, `${ALIAS}/${bucket}`),
      onSubmit: (guard) => changeRules(guard, bucket, { shown, affects: (rule) => rule.id === id }),
    });
  return (
    <>
      <Intro text="Rules delete objects, old versions and incomplete uploads in the background. Days end at midnight UTC.">
        <Button
          variant="primary"
          icon={Plus}
          hidden={!may("s3:PutLifecycleConfiguration", { bucket })}
          disabled={!query.data}
          onClick={() => edit()}
        >
          Add rule
        </Button>
      </Intro>
      <Async query={query}>
        {(shown) => (
          <Table
            label="Lifecycle rules"
            rows={shown.value.rules}
            rowKey={(rule) => rule.id}
            empty={<Empty icon={CalendarClock} title="No lifecycle rules" />}
            columns={[
              { header: "Name", cell: (rule) => visible(rule.id) },
              {
                header: "Status",
                cell: (rule) => <EnabledStatus enabled={rule.status === "Enabled"} />,
              },
              { header: "Applies to", cell: describeFilter },
              {
                header: "Effect",
                cell: (rule) => describeActions(rule).map((text) => <div key={text}>{text}</div>),
                optional: true,
              },
              {
                header: "",
                cell: (rule) =>
                  may("s3:PutLifecycleConfiguration", { bucket }) && (
                    <RuleButtons
                      id={rule.id}
                      onEdit={() => edit(rule)}
                      onRemove={() => remove(shown, rule)}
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

function expirationKind({ days, date, markers }: Rule): string {
  if (days) return "days";
  if (date) return "date";
  return markers === "true" ? "markers" : "";
}

/** Edits a rule, and then shows its dry run before it can be saved. */
export function RuleDialog({
  bucket,
  shown,
  stored,
  prefix = "",
}: {
  bucket: string;
  shown: StoredRules<Rule>;
  stored?: Rule;
  /** The key prefix with which a new rule starts. */
  prefix?: string;
}) {
  const close = useCloseDialog();
  const {
    tags: storedTags,
    source,
    ...storedFields
  }: Rule = stored ?? { ...EMPTY_FIELDS, prefix, tags: [] };
  const [fields, bind] = useFields(storedFields);
  const [tags, setTags] = useState(storedTags);
  const [expiration, setExpiration] = useState(stored ? expirationKind(stored) : "days");
  const [isReviewing, setReviewing] = useState(false);
  // Each step has a form of its own, which knows nothing of the earlier input.
  const [wasReviewed, setReviewed] = useState(false);
  useUnsaved(wasReviewed);
  const review = () => {
    setReviewing(true);
    setReviewed(true);
  };
  const rule: Rule = {
    ...fields,
    tags,
    source,
    allVersions: expiration === "days" || expiration === "date" ? fields.allVersions : "",
    days: expiration === "days" ? fields.days : "",
    date: expiration === "date" ? fields.date : "",
    markers: expiration === "markers" ? "true" : "",
  };
  const save = async (guard: Guard) => {
    await changeRules(guard, bucket, {
      shown,
      affects: ({ id }) => id === stored?.id,
      replacement: rule,
    });
    close();
  };
  const count = { type: "number", min: 1, step: 1 };
  return (
    <Dialog title={stored ? "Edit rule" : "Add rule"} wide>
      {isReviewing ? (
        <Form
          key="review"
          submitLabel="Save rule"
          success="Rule saved"
          command={stored ? undefined : addCommand(bucket, rule)}
          onSubmit={save}
          onCancel={close}
        >
          <Review bucket={bucket} rule={rule} />
          <div>
            <Button onClick={() => setReviewing(false)}>Change rule</Button>
          </div>
        </Form>
      ) : (
        <Form
          key="edit"
          submitLabel="Preview"
          disabled={describeActions(rule).length === 0}
          onSubmit={review}
          onCancel={close}
        >
          <TextField label="Name" required maxLength={255} {...bind("id")} />
          <h3>Applies to</h3>
          <KeyField label="Key prefix" placeholder="All keys" {...bind("prefix")} />
          <div class="field-columns">
            <TextField label="Larger than (bytes)" {...count} min={0} {...bind("largerThan")} />
            <TextField label="Smaller than (bytes)" {...count} {...bind("smallerThan")} />
          </div>
          <PairsEditor noun="tag" pairs={tags} onChange={setTags} />
          <h3>Effect</h3>
          <div class="field-columns">
            <Select
              label="Current versions"
              options={EXPIRATIONS}
              value={expiration}
              onChange={setExpiration}
            />
            {expiration === "days" && (
              <TextField label="Days" required {...count} {...bind("days")} />
            )}
            {expiration === "date" && (
              <TextField label="Date" type="date" required {...bind("date")} />
            )}
          </div>
          {(expiration === "days" || rule.allVersions === "true") && (
            <Checkbox
              label="Permanently delete all versions of an expired object"
              checked={fields.allVersions === "true"}
              onChange={(isOn) => bind("allVersions").onChange(isOn ? "true" : "")}
            />
          )}
          <div class="field-columns">
            <TextField
              label="Delete noncurrent versions after (days)"
              {...count}
              {...bind("noncurrentDays")}
            />
            <TextField label="Noncurrent versions to keep" {...count} {...bind("keep")} />
          </div>
          <div class="field-columns">
            <TextField
              label="Abort incomplete uploads after (days)"
              {...count}
              {...bind("uploadDays")}
            />
            <TextField
              label="Delete all versions of deleted objects after (days)"
              {...count}
              {...bind("deletedDays")}
            />
          </div>
          <Checkbox
            label="Enabled"
            checked={fields.status === "Enabled"}
            onChange={(isOn) => bind("status").onChange(isOn ? "Enabled" : "Disabled")}
          />
        </Form>
      )}
    </Dialog>
  );
}

function addCommand(bucket: string, rule: Rule): string | undefined {
  // The CLI has no way to escape its separators.
  if (rule.tags.some(({ key, value }) => /[=&]/.test(key) || value.includes("&"))) return undefined;
  return command(
    ...["ilm", "rule", "add", `${ALIAS}/${bucket}`],
    ...option("id", rule.id),
    ...option("prefix", rule.prefix),
    ...option("tags", rule.tags.map(({ key, value }) => `${key}=${value}`).join("&")),
    ...option("size-gt", rule.largerThan),
    ...option("size-lt", rule.smallerThan),
    ...option("expire-days", rule.days),
    rule.allVersions === "true" && "--expire-all-object-versions",
    ...option("purge-deleted-days", rule.deletedDays),
    ...option("expiry-date", rule.date),
    rule.markers === "true" && "--expire-delete-marker",
    ...option("noncurrent-expire-days", rule.noncurrentDays),
    ...option("noncurrent-expire-newer", rule.keep),
    ...option("abort-upload-days", rule.uploadDays),
    rule.status !== "Enabled" && "--disable",
  );
}

/** Runs a dry run. The result grows while the bucket is being scanned. */
function useDryRun(bucket: string, rule: Rule, daysAhead: number) {
  const [result, setResult] = useState<DryRunReport>({ scanned: 0, totals: {}, examples: [] });
  const query = useQuery((signal) => dryRun(bucket, rule, daysAhead, signal, setResult), []);
  const entries = Object.entries(result.totals);
  const totals = entries.map(([action, { count, bytes }]) => (
    <p key={action}>
      {ACTION_LABELS[action]}: {formatCount(count)} ({formatBytes(bytes)})
    </p>
  ));
  return { query, result, totals, due: entries.reduce((sum, [, { count }]) => sum + count, 0) };
}

/** Shows what a rule would do to today's versions once they are old enough. */
function Forecast({ bucket, rule }: { bucket: string; rule: Rule }) {
  const days = forecastDays(rule);
  const { query, totals, due } = useDryRun(bucket, rule, days);
  if (query.error)
    return <ErrorNotice title="The forecast failed" error={query.error} retry={query.reload} />;
  const title = `Within ${plural(days, "day")}: ${plural(due, "change")} ${query.loading ? "so far" : "in total"}`;
  return (
    <Notice tone={due > 0 ? "warning" : "info"} title={title}>
      {totals}
      <p class="small muted">This forecast counts only what is stored today.</p>
    </Notice>
  );
}

/** Shows what a rule would change now, and then its forecast. */
function Review({ bucket, rule }: { bucket: string; rule: Rule }) {
  const { query, result, totals, due } = useDryRun(bucket, rule, 0);
  const checked = `${plural(result.scanned, "version or upload", "versions and uploads")} checked`;
  return (
    <>
      <Facts
        items={[
          ["Applies to", describeFilter(rule)],
          ["Effect", describeActions(rule).join(". ")],
          ["Status", rule.status],
        ]}
      />
      {query.error !== undefined ? (
        <ErrorNotice title="The preview failed" error={query.error} retry={query.reload} />
      ) : (
        <div class="stack" role="status">
          <Notice
            tone={due > 0 ? "warning" : "info"}
            title={
              query.loading
                ? `Scanning the bucket: ${formatCount(due)} due so far`
                : due > 0
                  ? `${plural(due, "change")} would start at once`
                  : "Nothing is due now"
            }
          >
            {totals}
            <p class="small muted">{checked}.</p>
          </Notice>
          {query.data && forecastDays(rule) > 0 && <Forecast bucket={bucket} rule={rule} />}
        </div>
      )}
      {due > 0 && (
        <Table
          label="First changes"
          rows={result.examples}
          rowKey={(example) => result.examples.indexOf(example)}
          columns={[
            { header: "Key", cell: ({ key }) => visible(key) },
            { header: "Change", cell: ({ action }) => ACTION_LABELS[action] },
            { header: "Size", cell: ({ size }) => formatBytes(size), align: "right" },
            {
              header: "Modified",
              cell: ({ lastModified }) => <Time value={lastModified} />,
              optional: true,
            },
          ]}
        />
      )}
    </>
  );
}
