import { History as HistoryIcon } from "lucide-preact";
import { admin } from "../../api/client";
import type { ConfigHistoryEntry } from "../../api/schema";
import { ALIAS, command, formatDate } from "../../format";
import { Async, Button, Card, CodeBlock, Empty, confirmAction, useQuery } from "../../ui";
import { Intro } from "../common/layout";
import { changeSettings } from "./confirm-change";

export function History() {
  const query = useQuery(
    async () => (await admin("GET", "list-config-history-kv", { query: { count: -1 } })).reverse(),
    [],
  );
  return (
    <>
      <Intro text="Revisions of the settings, newest first. Defaults are omitted." />
      <Async query={query}>
        {(revisions) =>
          revisions.length === 0 ? (
            <Empty icon={HistoryIcon} title="No revisions yet">
              Each change of the settings adds one.
            </Empty>
          ) : (
            revisions.map((revision) => <RevisionCard key={revision.restoreId} {...revision} />)
          )
        }
      </Async>
    </>
  );
}

function RevisionCard({ restoreId, createTime, data }: ConfigHistoryEntry) {
  const restore = () =>
    confirmAction({
      title: `Restore revision ${restoreId}?`,
      message: "This replaces all settings, including identity providers and webhooks.",
      submitLabel: "Restore",
      success: "Settings restored",
      command: command("admin", "config", "restore", ALIAS, restoreId),
      onSubmit: () =>
        changeSettings((force) =>
          admin("PUT", "restore-config-history-kv", { query: { restoreId, force } }),
        ),
    });
  return (
    <Card
      title={`Revision ${restoreId}`}
      description={Date.parse(createTime) > 0 ? formatDate(createTime) : "Initial settings"}
      actions={<Button onClick={restore}>Restore</Button>}
    >
      {data ? (
        <CodeBlock text={data.trim()} />
      ) : (
        <p class="muted">All settings have their default value.</p>
      )}
    </Card>
  );
}
