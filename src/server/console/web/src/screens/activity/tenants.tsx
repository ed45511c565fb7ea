import { Gauge, Pencil, Plus, Trash2 } from "lucide-preact";
import { useState } from "preact/hooks";
import { ABSENT, describeFields, editFields, type Guard, type Stored } from "../../api/change";
import { admin, adminStored } from "../../api/client";
import type { Activity, RateLimit, Scope } from "../../api/schema";
import {
  ALIAS,
  command,
  formatAmount,
  formatBytes,
  formatCount,
  parseAmount,
  visible,
} from "../../format";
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
  runAction,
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
          <Button
            variant="primary"
            icon={Plus}
            onClick={() => openDialog(<LimitDialog listed={query.data} />)}
          >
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

/** The entry of a busy user may show the default limit, which then becomes the user's own. */
async function edit(entry: LimitEntry) {
  const shown = await fetchLimit(entry);
  const limit = shown.revision === ABSENT ? entry.limit : shown.value;
  openDialog(<LimitDialog entry={{ ...entry, limit }} shown={shown} />);
}

function EditButton({ entry }: { entry: LimitEntry }) {
  return (
    <IconButton
      icon={Pencil}
      label={`Limit ${displayName(entry.name)}`}
      onClick={() => runAction(() => edit(entry))}
    />
  );
}

/** Reads the limit that is set for a name. Without one, both of its values are null. */
function fetchLimit({ scope, name }: Omit<LimitEntry, "limit">) {
  return adminStored("GET", "rate-limit", { query: { [scope]: name } });
}

const NO_LIMIT: RateLimit = { requests: null, bandwidth: null };

function describeLimit({ requests, bandwidth }: Partial<RateLimit>): string {
  return describeFields({
    "Requests per second": requests,
    "Bandwidth in MiB per second": bandwidth && formatAmount(bandwidth, MIB),
  });
}

function remove({ scope, name, limit }: LimitEntry) {
  confirmAction({
    title: `Remove the limit of ${displayName(name)}?`,
    message:
      name === "*"
        ? `Each ${scope} without a limit of its own becomes unlimited.`
        : "The default limit then applies, if there is one.",
    submitLabel: "Remove limit",
    success: "Limit removed",
    command: command("admin", "limit", "rm", ALIAS, `--${scope}=${name}`),
    onSubmit: (guard) =>
      guard({
        what: "The rate limit",
        shown: { value: limit },
        read: () => fetchLimit({ scope, name }),
        describe: describeLimit,
        write: (_, headers) =>
          admin("DELETE", "rate-limits", { headers, query: { [scope]: name } }),
      }),
  });
}

interface LimitProps {
  entry?: LimitEntry;
  shown?: Stored<RateLimit>;
  /** The limits that are listed, which the command for a new one must not replace. */
  listed?: LimitEntry[];
}

function LimitDialog({ entry, shown = { value: NO_LIMIT }, listed }: LimitProps) {
  const storedBandwidth = entry?.limit.bandwidth;
  const [fields, bind] = useFields({
    scope: entry?.scope ?? "user",
    name: entry?.name ?? "",
    requests: String(entry?.limit.requests ?? ""),
    mebibytes: storedBandwidth ? formatAmount(storedBandwidth, MIB) : "",
  });
  const { scope, name } = fields;
  const limit: RateLimit = {
    requests: Number(fields.requests) || null,
    bandwidth: parseAmount(fields.mebibytes, MIB, storedBandwidth) || null,
  };
  const flags = Object.entries(limit).flatMap(([key, value]) =>
    value ? [`--${key}`, String(value)] : [],
  );
  const line = command(
    "admin",
    "limit",
    "set",
    ALIAS,
    `--${scope}=${name}`,
    ...flags,
    flags.length === 0 && "--unlimited",
  );
  const isTaken = listed?.some((it) => it.scope === scope && it.name === name);
  const save = (guard: Guard) =>
    guard(
      editFields({
        what: "The rate limit",
        shown,
        draft: limit,
        isWhole: !entry,
        read: () => fetchLimit({ scope, name }),
        describe: describeLimit,
        write: (json, headers) =>
          admin("PUT", "rate-limits", { headers, query: { [scope]: name }, json }),
      }),
    );
  return (
    <FormDialog
      title={entry ? `Limit ${displayName(name)}` : "Add a rate limit"}
      submitLabel="Save limit"
      success="Limit saved"
      command={isTaken ? undefined : line}
      onSubmit={save}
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
