import { admin } from "../../api/client";
import type { ImportList } from "../../api/schema";
import { ALIAS, formatBytes, formatCount, visible } from "../../format";
import { Notice, Table, useQuery } from "../../ui";
import { Panel } from "../common/layout";

const REFRESH_MS = 5000;

/** The result of the import of MinIO's drives. Empty without one, or without the permission. */
export function DriveImport() {
  const { data } = useQuery(() => admin("GET", "import/status"), [], { refreshMs: REFRESH_MS });
  if (!data || data.phase === "none") return null;
  const found = `${formatCount(data.versions)} versions, ${formatBytes(data.bytes)}`;
  return (
    <Panel
      title="Import of MinIO's drives"
      description={`Phase: ${data.phase}. ${data.progress?.text ?? `Found: ${found}`}.`}
    >
      {data.blocker && <Notice tone="warning">{data.blocker}</Notice>}
      {data.nextStep && (
        <Notice tone={data.changedDrives.length > 0 ? "warning" : "info"}>
          {data.nextStep.replaceAll("ALIAS", ALIAS)}
        </Notice>
      )}
      <Findings label="Not imported" list={data.missing} />
      <Findings label="Notes" list={data.notes} />
    </Panel>
  );
}

function Findings({ label, list }: { label: string; list: ImportList }) {
  if (list.count === 0) return null;
  const omitted = list.count - list.entries.length;
  return (
    <>
      <Table
        label={label}
        rows={list.entries}
        rowKey={(row) => JSON.stringify(row)}
        columns={[
          { header: label, cell: (row) => visible(row.subject) },
          { header: "Version", cell: (row) => row.versionId, optional: true },
          { header: "Reason", cell: (row) => visible(row.message) },
        ]}
      />
      {omitted > 0 && <p>The server's log names {formatCount(omitted)} more.</p>}
    </>
  );
}
