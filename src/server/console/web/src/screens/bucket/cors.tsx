import { describeFields, type Guard, type Stored } from "../../api/change";
import { childText, children, escapeXml } from "../../api/xml";
import { ALIAS, command } from "../../format";
import { may } from "../../session";
import { Async, Button, Checkbox, Form, TextField, useDraft, useQuery } from "../../ui";
import { withInput } from "../common/commands";
import { toggle } from "../common/fields";
import { Intro, Panel } from "../common/layout";
import { originProblem } from "../common/patterns";
import { saveSetting, settingReader } from "./api";

const METHODS = ["GET", "HEAD", "PUT", "POST", "DELETE"];

/** A rule as it is edited. The lists other than `methods` are separated by commas. */
interface Rule {
  id: string;
  origins: string;
  methods: string[];
  headers: string;
  exposed: string;
  maxAge: string;
}

const NEW_RULE: Rule = {
  id: "",
  origins: "",
  methods: ["GET"],
  headers: "*",
  exposed: "",
  maxAge: "",
};

function parseRule(rule: Element): Rule {
  const list = (name: string) => children(rule, name).map((child) => child.textContent ?? "");
  return {
    id: childText(rule, "ID"),
    origins: list("AllowedOrigin").join(", "),
    methods: list("AllowedMethod"),
    headers: list("AllowedHeader").join(", "),
    exposed: list("ExposeHeader").join(", "),
    maxAge: childText(rule, "MaxAgeSeconds"),
  };
}

/** Returns the configuration document, or "" if there are no rules. */
function formatRules(rules: Rule[]): string {
  const elements = (name: string, values: string[]) =>
    values
      .map((value) => value.trim())
      .filter(Boolean)
      .map((value) => `<${name}>${escapeXml(value)}</${name}>`)
      .join("");
  const formatRule = (rule: Rule) =>
    "<CORSRule>" +
    elements("ID", [rule.id]) +
    elements("AllowedOrigin", rule.origins.split(",")) +
    elements("AllowedMethod", rule.methods) +
    elements("AllowedHeader", rule.headers.split(",")) +
    elements("ExposeHeader", rule.exposed.split(",")) +
    elements("MaxAgeSeconds", [rule.maxAge]) +
    "</CORSRule>";
  return rules.length
    ? `<CORSConfiguration>${rules.map(formatRule).join("")}</CORSConfiguration>`
    : "";
}

const fetchCors = settingReader("cors", "s3:GetBucketCORS", (response) =>
  children(response?.xml, "CORSRule").map(parseRule),
);

const LABELS = {
  id: "ID",
  origins: "Allowed origins",
  methods: "Allowed methods",
  headers: "Allowed headers",
  exposed: "Exposed headers",
  maxAge: "Preflight cache",
};

export function Cors({ bucket }: { bucket: string }) {
  const query = useQuery((signal) => fetchCors(bucket, signal), [bucket]);
  return (
    <>
      <Intro text="Lets web pages on other origins use this bucket. The first matching rule applies. Without rules, the server-wide list of origins applies." />
      <Async query={query}>{(stored) => <RulesForm bucket={bucket} stored={stored} />}</Async>
    </>
  );
}

function RulesForm({ bucket, stored }: { bucket: string; stored: Stored<Rule[]> }) {
  const { shown, draft: rules, setDraft: setRules, markSaved } = useDraft(stored);
  const body = formatRules(rules);
  const save = async (guard: Guard) => {
    await guard({
      what: "The CORS configuration",
      shown,
      read: () => fetchCors(bucket),
      describe: (all) => all.map((rule) => describeFields(rule, LABELS)).join("\n\n"),
      write: (_, condition) => saveSetting(bucket, "cors", "s3:PutBucketCORS", body, condition),
    });
    markSaved();
  };
  const target = `${ALIAS}/${bucket}`;
  return (
    <Form
      submitLabel="Save CORS rules"
      success="CORS rules saved"
      readOnly={!may("s3:PutBucketCORS", { bucket })}
      disabled={body === formatRules(shown.value)}
      command={
        body
          ? withInput(command("cors", "set", target, "-"), body)
          : command("cors", "remove", target)
      }
      onSubmit={save}
    >
      {rules.length === 0 && <p class="muted">No CORS rules</p>}
      {rules.map((rule, index) => {
        const update = (change: Partial<Rule>) =>
          setRules(rules.with(index, { ...rule, ...change }));
        const bind = (name: Exclude<keyof Rule, "methods">) => ({
          value: rule[name],
          onChange: (value: string) => update({ [name]: value }),
        });
        return (
          <Panel
            key={index}
            title={`Rule ${index + 1}`}
            description="Separate several values with commas."
          >
            <TextField
              label="Allowed origins"
              hint="Such as https://example.org or https://*.example.org."
              required
              problem={originProblem(rule.origins)}
              {...bind("origins")}
            />
            <div class="field-columns" role="group" aria-label="Allowed methods">
              {METHODS.map((method) => (
                <Checkbox
                  key={method}
                  label={method}
                  checked={rule.methods.includes(method)}
                  onChange={() => update({ methods: toggle(rule.methods, method) })}
                />
              ))}
            </div>
            <div class="field-columns">
              <TextField label="Allowed headers" {...bind("headers")} />
              <TextField label="Exposed headers" {...bind("exposed")} />
              <TextField
                label="Preflight cache (seconds)"
                type="number"
                min={0}
                {...bind("maxAge")}
              />
            </div>
            <div>
              <Button onClick={() => setRules(rules.filter((_, at) => at !== index))}>
                Remove rule {index + 1}
              </Button>
            </div>
          </Panel>
        );
      })}
      <div>
        <Button onClick={() => setRules([...rules, NEW_RULE])}>Add rule</Button>
      </div>
    </Form>
  );
}
