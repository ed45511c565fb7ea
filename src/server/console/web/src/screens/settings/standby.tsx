import { admin } from "../../api/client";
import type { PeerSite } from "../../api/schema";
import { ALIAS, command, formatDate, formatDuration, plural } from "../../format";
import { may } from "../../session";
import { Async, Button, CodeBlock, Facts, Notice, confirmAction, useQuery } from "../../ui";
import { Panel } from "../common/layout";

const REFRESH_MS = 5000;

export function Standby() {
  const query = useQuery(() => admin("GET", "standby/status"), [], {
    refreshMs: REFRESH_MS,
  });
  return (
    <Async query={query}>
      {({ nowMs, standby, primary }) => (
        <>
          {primary && (
            <Panel
              title="This site is a read-only standby"
              description={`${primary.url} keeps its buckets, users and keys current.`}
            >
              <Progress site={primary} nowMs={nowMs} />
              {may("admin:ConfigUpdate") && (
                <div>
                  <Button onClick={() => promote(primary)}>Promote</Button>
                </div>
              )}
            </Panel>
          )}
          {standby && (
            <Panel
              title="This site is the primary"
              description={`It keeps the standby ${standby.url} current.`}
            >
              <Progress site={standby} nowMs={nowMs} showsQueue />
              {may("admin:ConfigUpdate") && (
                <div>
                  <Button onClick={() => remove(standby)}>Remove standby</Button>
                </div>
              )}
            </Panel>
          )}
          {!primary && !standby && (
            <Panel
              title="No standby site"
              description="A standby is a second deployment that receives all buckets, users and keys, and can take over when this site is lost. Setting it up needs the root credentials of both."
            >
              <CodeBlock
                text={[
                  command("alias", "set", "offsite", "https://offsite.example.com:9000"),
                  command("standby", "add", ALIAS, "offsite"),
                ].join("\n")}
              />
            </Panel>
          )}
        </>
      )}
    </Async>
  );
}

function Progress({
  site,
  nowMs,
  showsQueue,
}: {
  site: PeerSite;
  nowMs: number;
  showsQueue?: boolean;
}) {
  const { completeMs } = site;
  const complete = completeMs
    ? `${formatDate(completeMs)} (${formatDuration(Math.max(0, nowMs - completeMs) / 1000)} ago)`
    : "Not yet: the first copy has not finished";
  return (
    <>
      {site.error && (
        <Notice tone="danger" title="The standby is not being updated">
          {site.error}
        </Notice>
      )}
      <Facts
        items={[
          ["Complete up to", complete],
          ["Queued", showsQueue && plural(site.queued, "change")],
          ["Being copied", site.scanningBuckets > 0 && plural(site.scanningBuckets, "bucket")],
        ]}
      />
      {site.exceptions.length > 0 && (
        <Notice tone="warning" title="Exceptions">
          {site.exceptions.map((text) => (
            <div key={text}>{text}</div>
          ))}
        </Notice>
      )}
    </>
  );
}

function promote({ url, completeMs }: PeerSite) {
  const loss = completeMs
    ? `Changes after ${formatDate(completeMs)} may be missing.`
    : "The first copy has not finished, so any object may be missing.";
  confirmAction({
    title: "Promote this site?",
    message: `It then accepts writes, and no longer receives the changes of ${url}. ${loss} If the primary is still running, use "sarsen standby switch" instead, which loses nothing.`,
    typeToConfirm: "promote",
    submitLabel: "Promote site",
    success: "Site promoted",
    command: command("standby", "promote", !completeMs && "--force", ALIAS),
    onSubmit: () => admin("PUT", "standby/promote"),
  });
}

function remove({ url }: PeerSite) {
  confirmAction({
    title: "Stop updating the standby?",
    message: `${url} keeps its data and stays read-only. It does not receive the queued changes.`,
    typeToConfirm: "remove",
    submitLabel: "Stop updating",
    success: "Standby removed",
    command: command("standby", "rm", ALIAS),
    onSubmit: () => admin("PUT", "standby/remove"),
  });
}
