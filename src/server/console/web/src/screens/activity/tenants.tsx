import { Gauge, Pencil, Plus, Trash2 } from "lucide-preact";
import { useState } from "preact/hooks";
import { admin } from "../../api/client";
import type { Activity, RateLimit, Scope } from "../../api/schema";
import { ALIAS, command, formatBytes, formatCount, visible } from "../../format";
import { may } from "../../session";
import {
  Async,
  Button,
  Empty,
  FormDialog,
  IconButton,
  Notice,
  Select,
  Table,
  TextField,
  confirmAction,
  openDialog,
  useQuery,
} from "../../ui";
import { useFields } from "../common/fields";
import { Intro, capitalize } from "../common/layout";
import { Segmented } from "../common/segmented";

const REFRESH_MS = 2000;
const MIB = 2 ** 20;
const VIEWS = ["Users", "Buckets"] as const;
const SCOPES: { value: Scope; label: string }[] = [
  { value: "user", label: "User" },
  { value: "bucket", label: "Bucket" },
];

interface LimitEntry {
  scope: string;
  /** Empty for root, and `*` for the default. */
  name: string;
  limit: RateLimit;
}

const isOwnerless = (row: Activity) => row.class === "anonymous" && !row.name;
const displayName = (name: string) => (name === "*" ? "* (default)" : visible(name) || "(root)");

function formatLimit({ requests, bandwidth }: RateLimit): string {
  const parts = [
    requests && `${formatCount(requests)} requests/s`,
    bandwidth && `${formatBytes(bandwidth)}/s`,
  ];
  return parts.filter(Boolean).join(", ") || "Unlimited";
}

export function Busiest() {
  const [view, setView] = useState<(typeof VIEWS)[number]>("Users");
  const kind = view === "Users" ? "users" : "buckets";
  const query = useQuery((signal) => admin("GET", `top/${kind}`, { signal }), [kind], {
    refreshMs: REFRESH_MS,
  });
  return (
    <>
      <Intro text="The load on all nodes, averaged over about five seconds. Share links and presigned URLs are counted apart from their owner.">
        <Segmented label="Rank" options={VIEWS} value={view} onChange={setView} />
      </Intro>
      <Async query={query}>
        {({ entries, unreachableNodes }) => (
          <>
            {unreachableNodes.length > 0 && (
              <Notice tone="warning" title="The numbers are incomplete">
                No response from {unreachableNodes.join(", ")}.
              </Notice>
            )}
            <Table
              label={`Busiest ${kind}`}
              rows={entries}
              rowKey={(row) => `${row.class}/${row.name}`}
              empty={<Empty icon={Gauge} title="No recent requests" />}
              columns={[
                {
                  header: "Name",
                  cell: (row) => (isOwnerless(row) ? "–" : displayName(row.name)),
                },
                { header: "Caller", optional: true, cell: (row) => capitalize(row.class) },
                { header: "Requests/s", align: "right", cell: (row) => row.requests.toFixed(1) },
                {
                  header: "Bandwidth",
                  align: "right",
                  cell: (row) => `${formatBytes(row.bandwidth)}/s`,
                },
                {
                  header: "Rejected/s",
                  align: "right",
                  optional: true,
                  cell: (row) => row.rejected.toFixed(1),
                },
                {
                  header: "Active",
                  align: "right",
                  optional: true,
                  cell: (row) => formatCount(row.active),
                },
                { header: "Limit", optional: true, cell: (row) => formatLimit(row.limit) },
                {
                  header: "",
                  cell: (row) =>
                    !isOwnerless(row) && may("admin:ConfigUpdate") && <EditButton entry={row} />,
                },
              ]}
            />
          </>
        )}
      </Async>
    </>
  );
}

async function fetchLimits(signal: AbortSignal): Promise<LimitEntry[]> {
  const all = await admin("GET", "rate-limits", {
    signal,
  });
  return SCOPES.flatMap(({ value: scope }) =>
    Object.entries(all[`${scope}s`]).map(([name, limit]) => ({ scope, name, limit })),
  );
}

export function RateLimits() {
  const query = useQuery(fetchLimits, []);
  const mayChange = may("admin:ConfigUpdate");
  return (
    <>
      <Intro text="Limits apply to S3 requests on all nodes together. Excess requests fail with SlowDown, and transfers are slowed to the bandwidth.">
        {mayChange && (
          <Button variant="primary" icon={Plus} onClick={() => openDialog(<LimitDialog />)}>
            Add limit
          </Button>
        )}
      </Intro>
      <Async query={query}>
        {(entries) => (
          <Table
            label="Rate limits"
            rows={entries}
            rowKey={(row) => `${row.scope}/${row.name}`}
            empty={<Empty icon={Gauge} title="No rate limits" />}
            columns={[
              { header: "Name", cell: (row) => displayName(row.name) },
              { header: "Type", cell: (row) => capitalize(row.scope) },
              { header: "Limit", cell: (row) => formatLimit(row.limit) },
              {
                header: "",
                cell: (row) =>
                  mayChange && (
                    <>
                      <EditButton entry={row} />
                      <IconButton
                        icon={Trash2}
                        label={`Remove the limit of ${displayName(row.name)}`}
                        onClick={() => remove(row)}
                      />
                    </>
                  ),
              },
            ]}
          />
        )}
      </Async>
    </>
  );
}

function EditButton({ entry }: { entry: LimitEntry }) {
  return (
    <IconButton
      icon={Pencil}
      label={`Limit ${displayName(entry.name)}`}
      onClick={() => openDialog(<LimitDialog entry={entry} />)}
    />
  );
}

function remove({ scope, name }: LimitEntry) {
  confirmAction({
    title: `Remove the limit of ${displayName(name)}?`,
    message:
      name === "*"
        ? `Each ${scope} without a limit of its own becomes unlimited.`
        : "The default limit then applies, if there is one.",
    submitLabel: "Remove limit",
    success: "Limit removed",
    command: command("admin", "limit", "rm", ALIAS, `--${scope}`, name),
    onSubmit: () => admin("DELETE", "rate-limits", { query: { [scope]: name } }),
  });
}

function LimitDialog({ entry }: { entry?: LimitEntry }) {
  const [fields, bind] = useFields({
    scope: entry?.scope ?? "user",
    name: entry?.name ?? "",
    requests: String(entry?.limit.requests ?? ""),
    mebibytes: entry?.limit.bandwidth ? String(entry.limit.bandwidth / MIB) : "",
  });
  const { scope, name } = fields;
  const limit: RateLimit = {
    requests: Number(fields.requests) || null,
    bandwidth: Math.ceil(Number(fields.mebibytes) * MIB) || null,
  };
  const flags = Object.entries(limit).flatMap(([key, value]) =>
    value ? [`--${key}`, String(value)] : [],
  );
  return (
    <FormDialog
      title={entry ? `Limit ${displayName(name)}` : "Add a rate limit"}
      submitLabel="Save limit"
      success="Limit saved"
      command={command(
        "admin",
        "limit",
        "set",
        ALIAS,
        `--${scope}`,
        name,
        ...flags,
        flags.length === 0 && "--unlimited",
      )}
      onSubmit={() => admin("PUT", "rate-limits", { query: { [scope]: name }, json: limit })}
    >
      {!entry && <Select label="Type" options={SCOPES} {...bind("scope")} />}
      {!entry && (
        <TextField
          label="Name"
          required
          hint={`Enter * for the default of each ${scope}.`}
          {...bind("name")}
        />
      )}
      <TextField
        label="Requests per second"
        type="number"
        min={1}
        placeholder="No limit"
        {...bind("requests")}
      />
      <TextField
        label="Bandwidth in MiB per second"
        type="number"
        min={1 / 16}
        step="any"
        placeholder="No limit"
        {...bind("mebibytes")}
      />
    </FormDialog>
  );
}
