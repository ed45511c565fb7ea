import { ShieldCheck } from "lucide-preact";
import { admin } from "../../api/client";
import type { DamageEntry } from "../../api/schema";
import { ALIAS, command, formatDate, visible } from "../../format";
import { Async, Empty, Menu, Notice, Status, Table, Time, confirmAction, useQuery } from "../../ui";
import { option } from "../common/commands";
import { capitalize } from "../common/layout";

const LISTED_VERSIONS_MAX = 500;

const REMEDIES = {
  lost: "Upload it again, revert it or delete it.",
  undecidable: "Reattach or replace the offline drives.",
  unknown: "",
};

async function listDamage(signal: AbortSignal) {
  const versions: DamageEntry[] = [];
  let marker: string | null | undefined;
  do {
    const page = await admin("GET", "damage/list", { query: { marker }, signal });
    versions.push(...page.versions);
    marker = page.nextMarker;
  } while (marker && versions.length < LISTED_VERSIONS_MAX);
  return { versions, isTruncated: Boolean(marker) };
}

const pathOf = ({ bucket, key }: DamageEntry) => visible(`${bucket}/${key}`);

export function DamagedVersions() {
  return (
    <Async query={useQuery(listDamage, [])}>
      {({ versions, isTruncated }) => (
        <>
          <Table
            label="Damaged objects"
            rows={versions}
            rowKey={(row) => pathOf(row) + row.versionId}
            empty={
              <Empty icon={ShieldCheck} title="No damaged objects found">
                Objects that healing cannot repair appear here.
              </Empty>
            }
            columns={[
              { header: "Damaged object", cell: pathOf },
              {
                header: "State",
                cell: ({ state }) => (
                  <Status tone={state === "lost" ? "danger" : "warning"}>
                    {capitalize(state)}
                  </Status>
                ),
              },
              {
                header: "Modified",
                cell: (row) => row.lastModified && <Time value={row.lastModified} />,
                optional: true,
              },
              {
                header: "Next step",
                cell: (row) => row.error ?? REMEDIES[row.state],
                optional: true,
              },
              { header: "", cell: (row) => row.state === "lost" && <DamageMenu version={row} /> },
            ]}
          />
          {isTruncated && (
            <Notice tone="warning">
              There may be more. List them with {command("admin", "damage", "list", ALIAS)}.
            </Notice>
          )}
        </>
      )}
    </Async>
  );
}

function DamageMenu({ version }: { version: DamageEntry }) {
  const { bucket, key, versionId, previous } = version;
  const item = (verb: "revert" | "delete", effect: string) => ({
    label: capitalize(verb),
    danger: true,
    onSelect: () =>
      confirmAction({
        title: `${capitalize(verb)} ${pathOf(version)}?`,
        message: `This permanently discards the lost version. ${effect}`,
        submitLabel: capitalize(verb),
        command: command(
          "admin",
          "damage",
          verb,
          `${ALIAS}/${bucket}/${key}`,
          ...option("version-id", versionId),
        ),
        onSubmit: () => admin("POST", `damage/${verb}`, { query: { bucket, key, versionId } }),
      }),
  });
  const revert = previous
    ? [item("revert", `The content from ${formatDate(previous.lastModified)} is restored.`)]
    : [];
  return <Menu label={`Actions for ${pathOf(version)}`} items={[...revert, item("delete", "")]} />;
}
