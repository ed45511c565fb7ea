import { ScrollText } from "lucide-preact";
import { useState } from "preact/hooks";
import { visible } from "../../format";
import { Empty, Status, Table, type Tone } from "../../ui";
import { capitalize } from "../common/layout";
import { Segmented } from "../common/segmented";
import { EntryTime, StreamControls, useStream } from "./stream";

const PAST_LINES = 200;
const LEVEL_TONES: Record<string, Tone> = { ERROR: "danger", WARN: "warning", INFO: "info" };
const LEVEL_FILTERS: Record<string, string[] | undefined> = {
  All: undefined,
  "Warnings and errors": ["WARN", "ERROR"],
  Errors: ["ERROR"],
};

export function Logs() {
  const [filter, setFilter] = useState("All");
  const stream = useStream(
    "log",
    { limit: PAST_LINES },
    (entry) => entry.node + entry.time + entry.message,
  );
  return (
    <>
      <StreamControls stream={stream}>
        <Segmented
          label="Level"
          options={Object.keys(LEVEL_FILTERS)}
          value={filter}
          onChange={setFilter}
        />
      </StreamControls>
      <Table
        label="Logs"
        rows={stream.entries.filter(({ level }) => LEVEL_FILTERS[filter]?.includes(level) ?? true)}
        rowKey={(entry) => entry.id}
        search={(entry) => `${entry.node} ${entry.message}`}
        empty={
          <Empty icon={ScrollText} title="Waiting for log entries">
            Recent and new entries of all nodes appear here.
          </Empty>
        }
        columns={[
          { header: "Time", cell: (entry) => <EntryTime time={entry.time} />, optional: true },
          {
            header: "Level",
            cell: ({ level }) => (
              <Status tone={LEVEL_TONES[level] ?? "neutral"}>
                {capitalize(level.toLowerCase())}
              </Status>
            ),
          },
          {
            header: "Node",
            cell: (entry) => <span class="stream-time">{entry.node}</span>,
            optional: true,
          },
          {
            header: "Message",
            cell: (entry) => <div class="stream-text">{visible(entry.message)}</div>,
          },
        ]}
      />
    </>
  );
}
