import { Info, Radio } from "lucide-preact";
import { useState } from "preact/hooks";
import type { TraceEntry } from "../../api/schema";
import { formatCaller, visible } from "../../format";
import {
  Checkbox,
  CodeBlock,
  Dialog,
  Empty,
  IconButton,
  Notice,
  Status,
  Table,
  openDialog,
} from "../../ui";
import { Segmented } from "../common/segmented";
import { EntryTime, StreamControls, useStream } from "./stream";

/** In lower case, each is the query parameter that selects it. */
const KINDS = ["S3", "Storage", "Internal", "Healing", "Scanner", "KMS"];

/** The name under which the server reports the events that it dropped. */
const GAP = "trace.Notice";

function describeGap(from: Date, to: Date): TraceEntry {
  const period = `${from.toLocaleTimeString()} to ${to.toLocaleTimeString()}`;
  const error = `Not traced from ${period}: the page was hidden, paused or disconnected.`;
  const time = from.toISOString();
  return { type: 0, nodename: "", funcname: GAP, time, path: "", dur: 0, error };
}

export function Trace() {
  const [kind, setKind] = useState("S3");
  const [errorsOnly, setErrorsOnly] = useState(false);
  const [slowOnly, setSlowOnly] = useState(false);
  const query = {
    [kind.toLowerCase()]: true,
    err: errorsOnly,
    threshold: slowOnly ? "100ms" : undefined,
  };
  const stream = useStream("trace", query, undefined, describeGap);
  const gap = stream.entries.find((entry) => entry.funcname === GAP);
  return (
    <>
      <StreamControls stream={stream}>
        <Segmented label="Operations" options={KINDS} value={kind} onChange={setKind} />
        <Checkbox label="Errors only" checked={errorsOnly} onChange={setErrorsOnly} />
        <Checkbox label="Slower than 100 ms" checked={slowOnly} onChange={setSlowOnly} />
      </StreamControls>
      {gap && (
        <Notice tone="warning" title="This trace has gaps">
          {gap.error}
        </Notice>
      )}
      <Table
        label="Operations"
        rows={stream.entries}
        rowKey={(entry) => entry.id}
        search={({ funcname, path, nodename, custom, error, http }) =>
          [
            funcname,
            path,
            nodename,
            custom?.accessKey,
            custom?.user,
            custom?.login,
            error,
            http?.response.headers?.["X-Amz-Request-Id"],
            http?.request.client,
            http?.response.statuscode,
          ].join(" ")
        }
        empty={
          <Empty icon={Radio} title="Waiting for operations">
            Operations on all nodes appear here as they finish.
          </Empty>
        }
        columns={[
          { header: "Time", cell: (entry) => <EntryTime time={entry.time} />, optional: true },
          { header: "Result", cell: (entry) => <Result entry={entry} /> },
          { header: "Operation", cell: (entry) => entry.funcname },
          {
            header: "Path",
            cell: (entry) => (
              <div class="stream-text">
                {visible((entry.funcname === GAP && entry.error) || entry.path)}
              </div>
            ),
          },
          {
            header: "User",
            cell: (entry) => formatCaller(entry.custom ?? {}),
            optional: true,
          },
          { header: "Node", cell: (entry) => entry.nodename, optional: true },
          {
            header: "Duration",
            cell: (entry) => `${(entry.dur / 1e6).toFixed(1)} ms`,
            sort: (entry) => entry.dur,
            align: "right",
            optional: true,
          },
          {
            header: "",
            cell: ({ id: _, ...entry }) => (
              <IconButton icon={Info} label="Show details" onClick={() => showDetails(entry)} />
            ),
          },
        ]}
      />
    </>
  );
}

function Result({ entry }: { entry: TraceEntry }) {
  const status = entry.http?.response.statuscode;
  if (entry.funcname === GAP) return <Status tone="warning">Gap</Status>;
  if (!status)
    return entry.error ? <Status tone="danger">Failed</Status> : <Status tone="ok">OK</Status>;
  return (
    <Status tone={status >= 500 ? "danger" : status >= 400 ? "warning" : "ok"}>{status}</Status>
  );
}

function showDetails(entry: TraceEntry) {
  const lines = JSON.stringify(entry, null, 2).split("\n");
  openDialog(
    <Dialog wide title={entry.funcname}>
      <CodeBlock text={lines.map(visible).join("\n")} />
    </Dialog>,
  );
}
