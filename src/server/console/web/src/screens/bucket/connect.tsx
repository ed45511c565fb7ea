import { useState } from "preact/hooks";
import type { Credentials } from "../../api/schema";
import { ALIAS, command, shellQuote } from "../../format";
import { config, s3Endpoint } from "../../session";
import { CodeBlock, FormDialog, Select, TextField, openDialog } from "../../ui";
import { option, withInput } from "../common/commands";
import { useFields } from "../common/fields";
import { KeyField } from "../common/patterns";
import { SecretDialog } from "../common/secrets";
import { Segmented } from "../common/segmented";
import { createKey } from "../identity/api";
import { ExpiryField, expirationOf } from "../identity/expiry";
import { ACCESS_LEVELS, createPolicy, formatPolicy, grantStatements } from "../policy/document";

/** Differs from `ALIAS`, so that a snippet does not replace an administrator's credentials. */
const APP_ALIAS = "myapp";

/** Creates an access key that is limited to one bucket, and shows how to use it. */
export function ConnectDialog({ bucket }: { bucket: string }) {
  const [{ name, level, prefix, expiry }, bind] = useFields({
    name: bucket,
    level: "readwrite",
    prefix: "",
    expiry: "",
  });
  const policy = createPolicy(grantStatements(bucket, prefix, level));
  const expiration = expirationOf(expiry);
  const create = async () => {
    const credentials = await createKey({ name, policy, expiration });
    openDialog(
      <SecretDialog title="Access key created" credentials={credentials}>
        <Snippets {...credentials} bucket={bucket} prefix={prefix} isUpload={level === "write"} />
      </SecretDialog>,
    );
  };
  const line = command(
    "admin",
    "accesskey",
    "create",
    ALIAS,
    ...option("name", name),
    ...option("expiry", expiration),
    "--policy",
    "/dev/stdin",
  );
  return (
    <FormDialog
      title={`Connect to ${bucket}`}
      submitLabel="Create access key"
      command={withInput(line, formatPolicy(policy))}
      onSubmit={create}
    >
      <p class="muted">
        Creates an access key for this bucket only. It never has more permissions than you.
      </p>
      <TextField label="Name" {...bind("name")} />
      <div class="field-columns">
        <Select label="Access" options={ACCESS_LEVELS} {...bind("level")} />
        <ExpiryField {...bind("expiry")} />
      </div>
      <KeyField label="Prefix" hint="Leave empty for the whole bucket." {...bind("prefix")} />
    </FormDialog>
  );
}

interface Connection extends Credentials {
  bucket: string;
  prefix: string;
  /** Whether the example uploads a file, because the key cannot list. */
  isUpload: boolean;
}

function buildSnippets({
  accessKey,
  secretKey,
  bucket,
  prefix,
  isUpload,
}: Connection): Record<string, string[]> {
  const endpoint = s3Endpoint();
  const region = config.value?.region || "us-east-1";
  const key = isUpload ? `${prefix}file.txt` : prefix;
  const example = (root: string, copy = "cp") =>
    `${isUpload ? `${copy} file.txt` : "ls"} ${shellQuote(`${root}${bucket}/${key}`)}`;
  const aliasLines = (program: string) => [
    `${program} alias set ${APP_ALIAS} ${[endpoint, accessKey, secretKey].map(shellQuote).join(" ")}`,
    `${program} ${example(`${APP_ALIAS}/`)}`,
  ];
  const python = JSON.stringify;
  return {
    aws: [
      `export AWS_ACCESS_KEY_ID=${shellQuote(accessKey)}`,
      `export AWS_SECRET_ACCESS_KEY=${shellQuote(secretKey)}`,
      `export AWS_DEFAULT_REGION=${shellQuote(region)}`,
      `aws --endpoint-url ${shellQuote(endpoint)} s3 ${example("s3://")}`,
    ],
    sarsen: aliasLines("sarsen"),
    mc: aliasLines("mc"),
    rclone: [
      `rclone config create ${APP_ALIAS} s3 provider=Other no_check_bucket=true${isUpload ? " no_head=true" : ""} \\`,
      `  endpoint=${shellQuote(endpoint)} region=${shellQuote(region)} \\`,
      `  access_key_id=${shellQuote(accessKey)} secret_access_key=${shellQuote(secretKey)}`,
      `rclone ${example(`${APP_ALIAS}:`, "copyto --no-check-dest")}`,
    ],
    boto3: [
      "import boto3",
      "",
      "s3 = boto3.client(",
      '    "s3",',
      `    endpoint_url=${python(endpoint)},`,
      `    region_name=${python(region)},`,
      `    aws_access_key_id=${python(accessKey)},`,
      `    aws_secret_access_key=${python(secretKey)},`,
      ")",
      isUpload
        ? `s3.upload_file("file.txt", ${python(bucket)}, ${python(key)})`
        : `print(s3.list_objects_v2(Bucket=${python(bucket)}, Prefix=${python(key)}))`,
    ],
  };
}

function Snippets(connection: Connection) {
  const [client, setClient] = useState("aws");
  const snippets = buildSnippets(connection);
  return (
    <>
      <Segmented
        label="Client"
        options={Object.keys(snippets)}
        value={client}
        onChange={setClient}
      />
      <CodeBlock label="Snippet" text={snippets[client]!.join("\n")} />
    </>
  );
}
