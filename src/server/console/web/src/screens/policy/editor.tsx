import { Plus, Trash2 } from "lucide-preact";
import { useEffect, useState } from "preact/hooks";
import { admin } from "../../api/client";
import {
  Button,
  CodeBlock,
  Empty,
  FormDialog,
  IconButton,
  Notice,
  Select,
  Status,
  TextArea,
  TextField,
  openDialog,
  useQuery,
} from "../../ui";
import { BucketField, LinesField, useFields } from "../common/fields";
import { KeyField } from "../common/patterns";
import { Segmented } from "../common/segmented";
import {
  ACCESS_LEVELS,
  S3_ARN,
  type Statement,
  asList,
  formatPolicy,
  grantStatements,
  parsePolicy,
  principalsOf,
} from "./document";
import "./policy.css";

const VALIDATION_DELAY_MS = 300;

interface EditorProps {
  value: string;
  onChange: (text: string) => void;
  /** Set for a bucket policy, whose statements have principals. */
  bucket?: string;
}

export const listActions = () => admin("GET", "access/actions");

/** Edits a policy as a form or as JSON. The text is the only state, so both views agree. */
export function PolicyEditor(props: EditorProps) {
  const [mode, setMode] = useState("Form");
  return (
    <div class="stack policy-editor">
      <Segmented label="Editor" options={["Form", "JSON"]} value={mode} onChange={setMode} />
      {mode === "Form" ? (
        <PolicyForm {...props} />
      ) : (
        <TextArea label="Policy document" rows={18} value={props.value} onChange={props.onChange} />
      )}
      <div aria-live="polite">
        {parsePolicy(props.value)?.Statement.length !== 0 && (
          <ValidationResult text={props.value} bucket={props.bucket} />
        )}
      </div>
    </div>
  );
}

/** Shows the server's verdict on a draft, shortly after the last change. */
export function ValidationResult({ text, bucket }: { text: string; bucket?: string }) {
  const [body, setBody] = useState(text);
  useEffect(() => {
    const timer = setTimeout(() => setBody(text), VALIDATION_DELAY_MS);
    return () => clearTimeout(timer);
  }, [text]);
  const { data, error } = useQuery(
    (signal) => admin("POST", "validate-policy", { query: { bucket }, body, signal }),
    [body, bucket],
  );
  if (!data) return <Status tone="neutral">{error ? "Could not validate" : "Validating"}</Status>;
  if (!data.valid) return <Status tone="danger">Invalid policy: {data.error}</Status>;
  if (data.public) return <Status tone="warning">Valid policy. It allows anonymous access.</Status>;
  return <Status tone="ok">Valid policy</Status>;
}

function PolicyForm({ value, onChange, bucket }: EditorProps) {
  const actions = useQuery(listActions, []).data ?? [];
  const policy = parsePolicy(value);
  if (!policy)
    return (
      <Notice tone="warning">
        The form cannot show this document. Correct it in the JSON view.
      </Notice>
    );
  const statements = policy.Statement;
  const update = (Statement: Statement[]) => onChange(formatPolicy({ ...policy, Statement }));
  const append = (added: Statement[]) => update([...statements, ...added]);
  const blank: Statement = bucket
    ? { Effect: "Allow", Principal: { AWS: [] }, Action: [], Resource: [`${S3_ARN}${bucket}/*`] }
    : { Effect: "Allow", Action: [] };
  return (
    <>
      {statements.length === 0 && (
        <Empty title="No statements">This policy does not allow or deny anything yet.</Empty>
      )}
      {statements.map((statement, index) => (
        <StatementForm
          key={index}
          title={`Statement ${index + 1}`}
          statement={statement}
          actions={bucket ? actions.filter((action) => action.startsWith("s3:")) : actions}
          hasPrincipal={Boolean(bucket)}
          onChange={(changes) =>
            update(statements.map((old) => (old === statement ? { ...old, ...changes } : old)))
          }
          onRemove={() => update(statements.filter((other) => other !== statement))}
        />
      ))}
      <div class="row">
        {!bucket && (
          <Button icon={Plus} onClick={() => openDialog(<GrantDialog onAdd={append} />)}>
            Add bucket access
          </Button>
        )}
        <Button icon={Plus} onClick={() => append([blank])}>
          Add statement
        </Button>
      </div>
    </>
  );
}

/** On a closed list, each arrow or letter would select an option, and so grant its action. */
function openInsteadOfSelecting(event: KeyboardEvent): void {
  const { key, target, ctrlKey, metaKey, altKey } = event;
  const selects = /^(\S|Arrow.+|Page.+|Home|End)$/.test(key) && !ctrlKey && !metaKey && !altKey;
  if (!selects || !(target instanceof HTMLSelectElement) || !target.showPicker) return;
  event.preventDefault();
  target.showPicker();
}

interface StatementProps {
  title: string;
  statement: Statement;
  actions: string[];
  hasPrincipal: boolean;
  onChange: (changes: Statement) => void;
  onRemove: () => void;
}

function StatementForm({
  title,
  statement,
  actions,
  hasPrincipal,
  onChange,
  onRemove,
}: StatementProps) {
  const { Sid, Effect, Action, Resource, Principal: _, ...otherElements } = statement;
  const toOptions = (values: string[]) => values.map((value) => ({ value, label: value }));
  const omitEmpty = (values: string[]) => (values.length ? values : undefined);
  return (
    <div class="statement" role="group" aria-label={title}>
      <div class="intro">
        <strong>{title}</strong>
        <IconButton icon={Trash2} label={`Remove ${title.toLowerCase()}`} onClick={onRemove} />
      </div>
      <div class="field-columns">
        <Select
          label="Effect"
          options={toOptions(["Allow", "Deny"])}
          value={Effect ?? ""}
          onChange={(Effect) => onChange({ Effect })}
        />
        <TextField
          label="Statement ID"
          placeholder="Optional"
          value={Sid ?? ""}
          onChange={(id) => onChange({ Sid: id || undefined })}
        />
        <div onKeyDown={openInsteadOfSelecting}>
          <Select
            label="Add an action"
            options={[{ value: "", label: "Select…" }, ...toOptions(actions)]}
            value=""
            onChange={(action) => onChange({ Action: [...asList(Action), action] })}
          />
        </div>
      </div>
      <div class="field-columns">
        {hasPrincipal && (
          <LinesField
            label="Principals"
            hint="One per line: arn:aws:iam:::user/NAME, or * for anyone"
            value={principalsOf(statement)}
            onChange={(AWS) => onChange({ Principal: { AWS } })}
          />
        )}
        <LinesField
          label="Actions"
          hint="One per line, such as s3:Get*"
          value={asList(Action)}
          onChange={(values) => onChange({ Action: omitEmpty(values) })}
        />
        <LinesField
          label="Resources"
          hint={`One per line, such as ${S3_ARN}photos/*`}
          value={asList(Resource)}
          onChange={(values) => onChange({ Resource: omitEmpty(values) })}
        />
      </div>
      {Object.keys(otherElements).length > 0 && (
        <>
          <p class="muted small">These elements also apply. Edit them in the JSON view.</p>
          <CodeBlock text={JSON.stringify(otherElements)} />
        </>
      )}
    </div>
  );
}

function GrantDialog({ onAdd }: { onAdd: (statements: Statement[]) => void }) {
  const [{ bucket, prefix, level }, bind] = useFields({ bucket: "", prefix: "", level: "read" });
  return (
    <FormDialog
      title="Add bucket access"
      submitLabel="Add"
      onSubmit={async () => onAdd(grantStatements(bucket, prefix, level))}
    >
      <BucketField required {...bind("bucket")} />
      <KeyField
        label="Prefix"
        hint="Such as reports/. Leave empty for the whole bucket."
        {...bind("prefix")}
      />
      <Select label="Access" options={ACCESS_LEVELS} {...bind("level")} />
    </FormDialog>
  );
}
