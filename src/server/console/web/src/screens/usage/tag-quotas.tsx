import { Pencil, Plus, Tags, Trash2 } from "lucide-preact";
import { describeFields, editFields, type Guard, type Stored } from "../../api/change";
import { admin, adminStored } from "../../api/client";
import type { TagQuota, TagQuotaStatus } from "../../api/schema";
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
  Status,
  Table,
  TextField,
  confirmAction,
  openDialog,
  runAction,
  useQuery,
} from "../../ui";
import { useFields } from "../common/fields";

const GIB = 2 ** 30;
const NO_QUOTA: TagQuota = { size: null, objects: null };

const fetchQuota = (tag: string) => adminStored("GET", "tag-quota", { query: { tag } });

function describeQuota({ size, objects }: Partial<TagQuota>): string {
  return describeFields({
    "Size limit in GiB": size && formatAmount(size, GIB),
    "Object limit": objects,
  });
}

function renderUse(
  used: number | undefined,
  limit: number | null | undefined,
  format: (value: number) => string,
) {
  const amount = used === undefined ? "Unknown" : format(used);
  if (!limit) return amount;
  const text = `${amount} of ${format(limit)}`;
  return used !== undefined && used >= limit ? <Status tone="warning">Full: {text}</Status> : text;
}

export function TagQuotas() {
  const query = useQuery((signal) => admin("GET", "tag-quotas", { signal }), []);
  const mayChange = may("admin:SetBucketQuota");
  const edit = async (tag: string) =>
    openDialog(<QuotaDialog tag={tag} shown={await fetchQuota(tag)} />);
  return (
    <>
      <div class="intro">
        <h2>Tag quotas</h2>
        <Button icon={Plus} hidden={!mayChange} onClick={() => openDialog(<QuotaDialog />)}>
          Add tag quota
        </Button>
      </div>
      <Async query={query}>
        {(quotas) => (
          <Table
            label="Tag quotas"
            rows={quotas}
            rowKey={(row) => row.tag}
            empty={
              <Empty icon={Tags} title="No tag has a quota">
                All buckets with one tag can share a limit.
              </Empty>
            }
            columns={[
              { header: "Tag", cell: (row) => visible(row.tag) },
              { header: "Buckets", cell: (row) => formatCount(row.buckets), optional: true },
              {
                header: "Size",
                cell: (row) => renderUse(row.used?.size, row.quota.size, formatBytes),
              },
              {
                header: "Versions and uploads",
                cell: (row) => renderUse(row.used?.objects, row.quota.objects, formatCount),
              },
              {
                header: "",
                cell: (row) =>
                  mayChange && (
                    <>
                      <IconButton
                        icon={Pencil}
                        label={`Edit the quota of ${visible(row.tag)}`}
                        onClick={() => runAction(() => edit(row.tag))}
                      />
                      <IconButton
                        icon={Trash2}
                        label={`Remove the quota of ${visible(row.tag)}`}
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

function remove({ tag, quota }: TagQuotaStatus) {
  confirmAction({
    title: `Remove the quota of ${visible(tag)}?`,
    message: "Its buckets are then limited only by their other quotas.",
    submitLabel: "Remove quota",
    success: "Quota removed",
    command: command("quota", "clear", ALIAS, `--tag=${tag}`),
    onSubmit: (guard) =>
      guard({
        what: "The quota",
        shown: { value: quota },
        read: () => fetchQuota(tag),
        describe: describeQuota,
        write: (_, headers) =>
          admin("PUT", "tag-quota", { headers, query: { tag }, json: NO_QUOTA }),
      }),
  });
}

function QuotaDialog(props: { tag?: string; shown?: Stored<TagQuota> }) {
  const { shown = { value: NO_QUOTA } } = props;
  const stored = shown.value;
  const [fields, bind] = useFields({
    tag: props.tag ?? "",
    gibibytes: stored.size ? formatAmount(stored.size, GIB) : "",
    objects: String(stored.objects ?? ""),
  });
  const { tag } = fields;
  const quota: TagQuota = {
    size: parseAmount(fields.gibibytes, GIB, stored.size) || null,
    objects: Number(fields.objects) || null,
  };
  const flags = (["size", "objects"] as const)
    .filter((name) => quota[name] !== stored[name])
    .map((name) => `--${name}=${quota[name] ?? 0}`);
  const save = (guard: Guard) =>
    guard(
      editFields({
        what: "The quota",
        shown,
        draft: quota,
        isWhole: !props.tag,
        read: () => fetchQuota(tag),
        describe: describeQuota,
        write: (json, headers) => admin("PUT", "tag-quota", { headers, query: { tag }, json }),
      }),
    );
  const limit = { type: "number", min: 0, placeholder: "No limit" };
  return (
    <FormDialog
      title={props.tag ? `Quota of ${visible(tag)}` : "Add a tag quota"}
      submitLabel="Save quota"
      success="Quota saved"
      disabled={flags.length === 0}
      command={
        flags.length > 0 ? command("quota", "set", ALIAS, `--tag=${tag}`, ...flags) : undefined
      }
      onSubmit={save}
    >
      {!props.tag && (
        <TextField
          label="Tag"
          required
          placeholder="team=web"
          hint="As KEY=VALUE. Only administrators can then change bucket tags with this key."
          {...bind("tag")}
        />
      )}
      <TextField label="Size limit in GiB" {...limit} step="any" {...bind("gibibytes")} />
      <TextField
        label="Object limit"
        hint="Counts every version, delete marker and open upload."
        {...limit}
        {...bind("objects")}
      />
    </FormDialog>
  );
}
