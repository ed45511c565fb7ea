import { useEffect, useState } from "preact/hooks";
import { type AdminResponse, adminLines } from "../../api/client";
import { ALIAS, command, formatBytes } from "../../format";
import { Button, Form, Select, Status, Table, TextField, toast } from "../../ui";
import { useFields } from "../common/fields";

const KINDS = [
  { value: "object", label: "Objects" },
  { value: "drive", label: "Drives" },
  { value: "net", label: "Network" },
];
const SIZES = [2 ** 12, 2 ** 20, 2 ** 26, 2 ** 30].map((bytes) => ({
  value: String(bytes),
  label: formatBytes(bytes),
}));

type TestPath = `speedtest/${"object" | "drive" | "net"}`;

/** Rates in bytes per second. In the network test, writing is sending. */
interface Measurement {
  target: string;
  write?: number | null;
  read?: number | null;
  error?: string | null;
}

function toMeasurements(line: AdminResponse<"POST", TestPath>): Measurement[] {
  if ("error" in line && line.error) {
    if (!line.endpoint) throw new Error(line.error);
    return [{ target: line.endpoint, error: line.error }];
  }
  if ("PUTStats" in line) {
    const { PUTStats: put, GETStats: get } = line;
    const nodes = put.servers.map(({ endpoint, throughputPerSec, err }) => {
      const reads = get.servers.find((node) => node.endpoint === endpoint);
      return {
        target: endpoint,
        write: throughputPerSec,
        read: reads?.throughputPerSec,
        error: err || reads?.err,
      };
    });
    return [
      { target: "All nodes", write: put.throughputPerSec, read: get.throughputPerSec },
      ...nodes,
    ];
  }
  if ("drivePerf" in line && line.drivePerf)
    return line.drivePerf.map((drive) => ({
      target: line.endpoint + drive.path,
      write: drive.writeThroughput,
      read: drive.readThroughput,
      error: drive.error,
    }));
  if (!("nodeResults" in line)) return [];
  return line.nodeResults.map((node) => ({
    target: node.endpoint,
    write: node.tx,
    read: node.rx,
    error: node.error,
  }));
}

const formatRate = (rate?: number | null) => rate != null && `${formatBytes(rate)}/s`;

export function SpeedTest() {
  const [{ kind, size, seconds, concurrent }, bind] = useFields({
    kind: "object",
    size: String(2 ** 26),
    seconds: "10",
    concurrent: "8",
  });
  const [rows, setRows] = useState<Measurement[]>([]);
  // The server stops a test when its request ends.
  const [running, setRunning] = useState<AbortController | undefined>(undefined);
  useEffect(() => () => running?.abort(), [running]);
  const duration = `${seconds}s`;
  const query =
    kind === "object"
      ? { size, duration, concurrent }
      : kind === "drive"
        ? { filesize: size }
        : { duration };
  const run = async () => {
    setRows([]);
    const controller = new AbortController();
    setRunning(controller);
    try {
      const path = `speedtest/${kind}` as TestPath;
      const lines = await adminLines("POST", path, { query, signal: controller.signal });
      setRows(lines.flatMap((line) => toMeasurements(line)));
    } catch (error) {
      if (!controller.signal.aborted) throw error;
      toast("Speed test stopped");
    } finally {
      setRunning(undefined);
    }
  };
  const options = Object.entries(query).flatMap(([name, value]) => [`--${name}`, value]);
  return (
    <>
      <Form
        submitLabel="Run test"
        command={command("support", "perf", kind, ALIAS, ...options)}
        onSubmit={run}
      >
        <div class="field-columns">
          <Select label="Test" options={KINDS} {...bind("kind")} />
          {kind !== "net" && (
            <Select
              label={kind === "drive" ? "File size" : "Object size"}
              options={SIZES}
              {...bind("size")}
            />
          )}
          {kind !== "drive" && (
            <TextField
              label="Duration in seconds"
              type="number"
              min={1}
              required
              {...bind("seconds")}
            />
          )}
          {kind === "object" && (
            <TextField
              label="Concurrent requests per node"
              type="number"
              min={1}
              required
              {...bind("concurrent")}
            />
          )}
        </div>
      </Form>
      {running && (
        <div class="row">
          <Button onClick={() => running.abort()}>Stop test</Button>
          <span class="muted">Leaving this page also stops it.</span>
        </div>
      )}
      {rows.length > 0 && (
        <Table
          label="Speed test results"
          rows={rows}
          rowKey={(row) => row.target}
          columns={[
            {
              header: "Target",
              cell: (row) => (
                <>
                  {row.target} {row.error && <Status tone="danger">{row.error}</Status>}
                </>
              ),
            },
            { header: "Write", cell: (row) => formatRate(row.write), align: "right" },
            { header: "Read", cell: (row) => formatRate(row.read), align: "right" },
          ]}
        />
      )}
    </>
  );
}
