import { useState } from "preact/hooks";
import { describeFields, editFields, type Guard, mapStored, type Stored } from "../../api/change";
import { admin, adminStored } from "../../api/client";
import { ALIAS, command, formatAmount, formatBytes, parseAmount, plural } from "../../format";
import { may } from "../../session";
import { Async, Form, Select, TextField, useDraft, useQuery } from "../../ui";

const UNITS = ["MiB", "GiB", "TiB", "PiB"];
const UNIT_OPTIONS = UNITS.map((label, index) => ({ label, value: String(1024 ** (index + 2)) }));
const DEFAULT_UNIT = "GiB";

/** The limits as they are edited, such as `1.5 GiB` and `1000`. An empty one is no limit. */
interface Quota {
  size: string;
  objects: string;
  /** The stored size limit, from which `size` can be a fraction of a byte away. */
  bytes: number;
}

const bytesPer = (unit: string) => 1024 ** (UNITS.indexOf(unit) + 2);

function toBytes(size: string, stored?: number): number {
  const [amount = "", unit = DEFAULT_UNIT] = size.split(" ");
  return parseAmount(amount, bytesPer(unit), stored);
}

function formatSize(bytes: number): string {
  const unit = UNITS.findLast((name) => bytesPer(name) <= bytes) ?? "MiB";
  return `${formatAmount(bytes, bytesPer(unit))} ${unit}`;
}

async function fetchQuota(bucket: string) {
  const stored = await adminStored("GET", "get-bucket-quota", { query: { bucket, usage: "true" } });
  const quota = mapStored(stored, ({ size, objects }): Quota => ({
    size: size ? formatSize(size) : "",
    objects: objects ? String(objects) : "",
    bytes: size ?? 0,
  }));
  return { ...quota, used: stored.value.used };
}

export function BucketQuota({ bucket }: { bucket: string }) {
  return (
    <Async query={useQuery(() => fetchQuota(bucket), [bucket])}>
      {(stored) => (
        <QuotaForm
          bucket={bucket}
          stored={stored}
          usage={
            stored.used &&
            `Used: ${formatBytes(stored.used.size)} and ${plural(stored.used.objects, "object")}`
          }
        />
      )}
    </Async>
  );
}

function QuotaForm({
  bucket,
  stored,
  usage,
}: {
  bucket: string;
  stored: Stored<Quota>;
  usage?: string | null;
}) {
  const { shown, draft, isEdited, bind, markSaved } = useDraft(stored);
  // Keeps the unit while there is no amount.
  const [lastUnit, setLastUnit] = useState(DEFAULT_UNIT);
  const [amount = "", unit = lastUnit] = draft.size.split(" ");
  const setSize = (newAmount: string, newUnit: string) => {
    setLastUnit(newUnit);
    bind("size").onChange(newAmount && `${newAmount} ${newUnit}`);
  };
  const save = async (guard: Guard) => {
    await guard(
      editFields({
        what: "The quota",
        shown,
        draft,
        read: () => fetchQuota(bucket),
        describe: (fields) =>
          describeFields(fields, { size: "Size limit", objects: "Object limit" }),
        write: ({ size, objects, bytes }, headers) =>
          admin("PUT", "set-bucket-quota", {
            query: { bucket },
            headers,
            json: {
              size: toBytes(size, bytes),
              objects: Number(objects),
              quotatype: "hard",
            },
          }),
      }),
    );
    markSaved();
  };
  const flags = [
    draft.size !== shown.value.size && `--size=${toBytes(draft.size)}`,
    draft.objects !== shown.value.objects && `--objects=${Number(draft.objects)}`,
  ];
  const limit = { type: "number", min: 0, placeholder: "No limit" };
  return (
    <Form
      submitLabel="Save quota"
      success="Quota saved"
      readOnly={!may("admin:SetBucketQuota", { bucket })}
      disabled={!isEdited}
      command={isEdited ? command("quota", "set", `${ALIAS}/${bucket}`, ...flags) : undefined}
      onSubmit={save}
    >
      <div class="field-columns">
        <TextField
          label="Size limit"
          {...limit}
          step="any"
          value={amount}
          onChange={(value) => setSize(value, unit)}
        />
        <Select
          label="Unit"
          options={UNIT_OPTIONS}
          value={String(bytesPer(unit))}
          onChange={(value) =>
            setSize(amount, UNITS.find((name) => bytesPer(name) === Number(value)) ?? unit)
          }
        />
        <TextField label="Object limit" {...limit} {...bind("objects")} />
      </div>
      {usage && <p class="muted">{usage}</p>}
    </Form>
  );
}
