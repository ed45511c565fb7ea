import { describeFields, editFields, type Guard, REVISION_HEADER } from "../../api/change";
import { requestJson, s3 } from "../../api/client";
import { hasStatus } from "../../api/error";
import { childText, children, xmlRecord } from "../../api/xml";
import { ALIAS, command, visible } from "../../format";
import { href } from "../../router";
import { may, session } from "../../session";
import {
  Async,
  Button,
  Form,
  Notice,
  Select,
  TextField,
  confirmAction,
  useDraft,
  useQuery,
} from "../../ui";
import { withInput } from "../common/commands";
import { Intro, Panel } from "../common/layout";
import { KeyField } from "../common/patterns";
import type { Policy } from "../policy/document";
import { loadPolicy, policyChange } from "./access";
import { saveSetting } from "./api";
import { addPublicPrefix } from "./public-rules";
import { fetchBlock } from "./restrictions";

/** Holds the site's URL, `off` without a listener, or `none` if its host name is reserved. */
const URL_HEADER = "x-sarsen-website-url";

const MODES = [
  { value: "off", label: "Off" },
  { value: "serve", label: "Serve this bucket" },
  { value: "redirect", label: "Redirect to another host" },
];
const PROTOCOLS = [
  { value: "", label: "Same as the request" },
  { value: "https", label: "HTTPS" },
  { value: "http", label: "HTTP" },
];

const LABELS = {
  mode: "Hosting",
  index: "Index document",
  error: "Error document",
  host: "Host name",
  protocol: "Protocol",
  rules: "Routing rules",
};

function parseWebsite(xml?: Element | null, text = "") {
  const field = (parent: string, name: string) => childText(children(xml, parent)[0], name);
  const host = field("RedirectAllRequestsTo", "HostName");
  return {
    mode: host ? "redirect" : xml ? "serve" : "off",
    index: field("IndexDocument", "Suffix") || "index.html",
    error: field("ErrorDocument", "Key"),
    host,
    protocol: field("RedirectAllRequestsTo", "Protocol"),
    rules: /<RoutingRules>[^]*<\/RoutingRules>/.exec(text)?.[0] ?? "",
  };
}

type Configuration = ReturnType<typeof parseWebsite>;

function formatWebsite({ mode, index, error, host, protocol, rules }: Configuration): string {
  const content =
    mode === "redirect"
      ? xmlRecord("RedirectAllRequestsTo", { HostName: host, Protocol: protocol || undefined })
      : xmlRecord("IndexDocument", { Suffix: index }) +
        (error && xmlRecord("ErrorDocument", { Key: error })) +
        rules;
  return mode === "off" ? "" : `<WebsiteConfiguration>${content}</WebsiteConfiguration>`;
}

async function loadWebsite(bucket: string, signal?: AbortSignal) {
  const request = { bucket, query: { website: "" }, action: "s3:GetBucketWebsite", signal };
  const { xml, text, header } = await s3("GET", request).catch((error) => {
    if (!hasStatus(error, 404) || error.code === "NoSuchBucket") throw error;
    return { xml: undefined, text: "", header: error.header };
  });
  const revision = header?.(REVISION_HEADER) ?? undefined;
  return { value: parseWebsite(xml, text), revision, url: header?.(URL_HEADER) };
}

type Stored = Awaited<ReturnType<typeof loadWebsite>>;
type StoredPolicy = Awaited<ReturnType<typeof loadPolicy>>;

export function Website({ bucket }: { bucket: string }) {
  return (
    <>
      <Intro text="Serves this bucket as a static website. Visitors get only the objects that anonymous users may read." />
      <Async query={useQuery((signal) => loadWebsite(bucket, signal), [bucket])}>
        {(stored) => (
          <>
            <Address {...stored} />
            {stored.value.mode === "serve" && <Readiness bucket={bucket} site={stored.value} />}
            <WebsiteForm bucket={bucket} stored={stored} />
          </>
        )}
      </Async>
    </>
  );
}

function Address({ url, value }: Stored) {
  if (url === "off")
    return (
      <Notice tone="warning" title="This server does not serve websites">
        It must be started with <span class="mono">--website-address</span>.
      </Notice>
    );
  if (url === "none")
    return (
      <Notice tone="warning" title="This bucket's host name is reserved">
        It needs an alias in the deployment's website settings.
      </Notice>
    );
  if (!url || value.mode === "off") return null;
  return (
    <Notice tone="info" title="Website address">
      <a href={url} target="_blank" rel="noopener noreferrer">
        {url}
      </a>
    </Notice>
  );
}

/** The HTTP status that a visitor gets for each document. */
type Statuses = Partial<Record<"index" | "error", number>>;

/** Reports the documents that the server has failed to read as a visitor. */
function Readiness({ bucket, site }: { bucket: string; site: Configuration }) {
  const query = useQuery(
    (signal) => requestJson<Statuses>("GET", "api/website", { query: { bucket }, signal }),
    [bucket],
  );
  const render = (statuses: Statuses) =>
    (["index", "error"] as const).map((name) => {
      const status = statuses[name] ?? 200;
      // One cause usually denies both documents.
      if (status < 400 || (name === "error" && status === 403 && statuses.index === 403))
        return null;
      const title = `Visitors cannot read the ${name} document ${visible(site[name])}`;
      return status === 403 ? (
        <Denial key={name} bucket={bucket} title={title} />
      ) : (
        <Notice key={name} tone="warning" title={title}>
          {status === 404 ? "No object has this key." : `They get the status ${status}.`}
        </Notice>
      );
    });
  return <Async query={query}>{render}</Async>;
}

/** Names the likely cause of a denial, and offers a public rule if that can help. */
function Denial({ bucket, title }: { bucket: string; title: string }) {
  const { data } = useQuery(
    (signal) =>
      Promise.all([
        may("s3:GetBucketPolicy", { bucket }) ? loadPolicy(bucket, signal) : undefined,
        may("s3:GetBucketPublicAccessBlock", { bucket }) ? fetchBlock(bucket, signal) : undefined,
      ]),
    [bucket],
  );
  const [policy, block] = data ?? [];
  let cause = "The bucket policy or a public access block does not allow it.";
  let mayHelp = false;
  if (session.value?.blocksPublicAccess) {
    cause = "This deployment has blocked public access to all buckets.";
  } else if (block?.value.RestrictPublicBuckets) {
    cause = "The bucket's public access block denies anonymous requests.";
  } else {
    if (block) cause = "The bucket policy does not allow it.";
    mayHelp = !block?.value.BlockPublicPolicy;
  }
  return (
    <Notice
      tone="warning"
      title={title}
      actions={policy && mayHelp && <PublicReadsButton bucket={bucket} policy={policy} />}
    >
      They get 403 Forbidden. {cause} <a href={href("bucket/access", { bucket })}>Review access</a>
    </Notice>
  );
}

const allowReads = (policy: Policy, bucket: string) =>
  addPublicPrefix(policy, bucket, "", "download");

function PublicReadsButton({ bucket, policy }: { bucket: string; policy: StoredPolicy }) {
  const allow = () =>
    confirmAction({
      title: "Make this bucket public?",
      message: `Anyone can then download every object in ${bucket}, also through the S3 API. They cannot list or change objects.`,
      submitLabel: "Make public",
      success: "Public access added",
      ...policyChange(bucket, policy, (current) => allowReads(current, bucket)),
    });
  // If the policy has that rule already, another statement denies the request.
  const hasRule =
    allowReads(policy.value, bucket).Statement.length === policy.value.Statement.length;
  return (
    <Button hidden={hasRule || !may("s3:PutBucketPolicy", { bucket })} onClick={allow}>
      Allow public reads
    </Button>
  );
}

function WebsiteForm({ bucket, stored }: { bucket: string; stored: Stored }) {
  const { shown, draft: values, bind, markSaved } = useDraft(stored);
  const { rules } = values;
  const body = formatWebsite(values);
  const action = body ? "s3:PutBucketWebsite" : "s3:DeleteBucketWebsite";
  const save = async (guard: Guard) => {
    await guard(
      editFields({
        what: "The website",
        shown,
        draft: values,
        isWhole: true,
        read: () => loadWebsite(bucket),
        describe: (fields) => describeFields(fields, LABELS),
        write: (merged, condition) =>
          saveSetting(
            bucket,
            "website",
            action,
            formatWebsite({ ...merged, mode: values.mode }),
            condition,
          ),
      }),
    );
    markSaved();
  };
  const target = `${ALIAS}/${bucket}`;
  return (
    <Panel
      title="Configuration"
      description="To set routing rules, use the command-line client or an SDK."
    >
      <Form
        readOnly={
          !may("s3:PutBucketWebsite", { bucket }) && !may("s3:DeleteBucketWebsite", { bucket })
        }
        submitLabel="Save website"
        success="Website saved"
        disabled={body === formatWebsite(shown.value)}
        command={
          body
            ? withInput(command("website", "set", "--file", "-", target), body)
            : command("website", "rm", target)
        }
        onSubmit={save}
      >
        <Select label="Hosting" options={MODES} {...bind("mode")} />
        {values.mode === "serve" && (
          <div class="field-columns">
            <TextField
              label="Index document"
              hint="Served for the root and each folder."
              required
              {...bind("index")}
            />
            <KeyField
              label="Error document"
              hint="Optional, such as 404.html."
              {...bind("error")}
            />
          </div>
        )}
        {values.mode === "redirect" && (
          <div class="field-columns">
            <TextField
              label="Host name"
              hint="Such as www.example.org."
              required
              {...bind("host")}
            />
            <Select label="Protocol" options={PROTOCOLS} {...bind("protocol")} />
          </div>
        )}
        {rules &&
          (values.mode === "serve" ? (
            <Notice tone="info">Saving keeps this website's routing rules.</Notice>
          ) : (
            <Notice tone="warning">Saving deletes this website's routing rules.</Notice>
          ))}
      </Form>
    </Panel>
  );
}
