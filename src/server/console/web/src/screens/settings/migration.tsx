import { admin } from "../../api/client";
import { ALIAS, command, formatBytes, formatCount } from "../../format";
import { Async, CodeBlock, useQuery } from "../../ui";
import { Panel } from "../common/layout";
import { DriveImport } from "./import";

const REFRESH_MS = 5000;

const STEPS = [
  {
    title: "1. Connect",
    description:
      "On a host that reaches both deployments, create an alias with the root credentials of each. All data passes through that host, and MinIO is only read.",
    commands: [
      command("alias", "set", "old", "https://minio.example.com:9000"),
      command("alias", "set", ALIAS, "https://sarsen.example.com:9000"),
    ],
  },
  {
    title: "2. Check",
    description: "Changes nothing, and names everything that would not carry over.",
    commands: [command("migrate", "--check", "old", ALIAS)],
  },
  {
    title: "3. Copy",
    description:
      "Copies users, bucket settings and all versions while MinIO is in use. Repeat it to resume or to catch up.",
    commands: [command("migrate", "--presync", "old", ALIAS)],
  },
  {
    title: "4. Cut over",
    description:
      "Stop all writes to MinIO, then copy the rest and verify it. Move the clients once it finds no differences.",
    commands: [command("migrate", "old", ALIAS)],
  },
];

export function Migration() {
  const query = useQuery(() => admin("GET", "info"), [], { refreshMs: REFRESH_MS });
  return (
    <>
      <DriveImport />
      {STEPS.map(({ title, description, commands }) => (
        <Panel key={title} title={title} description={description}>
          <CodeBlock text={commands.join("\n")} />
        </Panel>
      ))}
      <Panel
        title="Stored so far"
        description="The last usage count of this deployment. The command shows the rate and the time left."
      >
        <Async query={query}>
          {({ buckets, versions, usage }) => (
            <p>
              Buckets: {formatCount(buckets.count)}. Versions: {formatCount(versions?.count ?? 0)}.
              Size: {formatBytes(usage?.size ?? 0)}.
            </p>
          )}
        </Async>
      </Panel>
    </>
  );
}
