import { Info, Radio } from "lucide-preact";
import { useState } from "preact/hooks";
import type { TraceEntry } from "../../api/schema";
import { visible } from "../../format";
import {
  Checkbox,
  CodeBlock,
  Dialog,
  Empty,
  IconButton,
  Status,
  Table,
  openDialog,
} from "../../ui";
import { Segmented } from "../common/segmented";
import { EntryTime, StreamControls, useStream } from "./stream";

/** In lower case, each is the query parameter that selects it. */
const KINDS = ["S3", "Storage", "Internal", "Healing", "Scanner", "KMS"];

export function Trace() {
  const [kind, setKind] = useState("S3");
  const [errorsOnly, setErrorsOnly] = useState(false);
  const [slowOnly, setSlowOnly] = useState(false);
  const stream = useStream("trace", {
    [kind.toLowerCase()]: true,
    err: errorsOnly,
    threshold: slowOnly ? "100ms" : undefined,
  });
  return (
    <>
      <StreamControls stream={stream}>
        <Segmented label="Operations" options={KINDS} value={kind} onChange={setKind} />
        <Checkbox label="Errors only" checked={errorsOnly} onChange={setErrorsOnly} />
        <Checkbox label="Slower than 100 ms" checked={slowOnly} onChange={setSlowOnly} />
      </StreamControls>
      <Table
        label="Operations"
        rows={stream.entries}
        rowKey={(entry) => entry.id}
        search={({ funcname, path, nodename, custom, http }) =>
          [
            funcname,
            path,
            nodename,
            custom?.accessKey,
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
          { header: "Path", cell: (entry) => <div class="stream-text">{visible(entry.path)}</div> },
          {
            header: "Access key",
            cell: (entry) => visible(entry.custom?.accessKey ?? ""),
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
