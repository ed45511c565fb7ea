import { ArrowUpDown } from "lucide-preact";
import { abortUpload } from "../api/multipart";
import { folderOf } from "../api/objects";
import { formatBytes, visible } from "../format";
import { href } from "../router";
import { session } from "../session";
import { type Checkpoint, listCheckpoints, removeCheckpoint } from "../transfers/checkpoints";
import { pickFiles } from "../transfers/files";
import { enqueueUploads, uploads } from "../transfers/queue";
import { UploadTable } from "../transfers/upload-table";
import { Button, Card, Empty, Page, runAction, Table, Time, useQuery } from "../ui";
import { JobList } from "./bulk/job-list";

export default function Transfers() {
  return (
    <Page
      title="Transfers"
      subtitle="Uploads continue while this tab is open. Downloads appear in your browser."
    >
      <InterruptedUploads />
      <UploadTable
        empty={
          <Empty
            icon={ArrowUpDown}
            title="No uploads"
            action={<Button href={href("")}>Go to buckets</Button>}
          >
            Open a bucket, then drop files or folders on the page.
          </Empty>
        }
      />
      <JobList />
    </Page>
  );
}

function InterruptedUploads() {
  const { data = [] } = useQuery(async () => listCheckpoints(), [uploads.value.length]);
  const rows = data.filter(
    ({ owner, bucket, key }) =>
      owner === session.value?.user &&
      !uploads.value.some(({ target }) => target.bucket === bucket && target.key === key),
  );
  if (rows.length === 0) return null;
  return (
    <Card
      title="Interrupted uploads"
      description="Select the same file again to send only the missing parts."
      flush
    >
      <Table
        label="Interrupted uploads"
        rows={rows}
        rowKey={(row) => row.uploadId}
        columns={[
          {
            header: "Object",
            cell: (row) => <span class="icon-label">{visible(`${row.bucket}/${row.key}`)}</span>,
          },
          { header: "Started", optional: true, cell: (row) => <Time value={row.started} /> },
          { header: "Size", optional: true, align: "right", cell: (row) => formatBytes(row.size) },
          {
            header: "",
            cell: (row) => (
              <div class="row">
                <Button onClick={() => runAction(() => resume(row))}>Select file</Button>
                <Button variant="ghost" onClick={() => runAction(() => discard(row))}>
                  Discard
                </Button>
              </div>
            ),
          },
        ]}
      />
    </Card>
  );
}

async function resume({ bucket, key, size, lastModified }: Checkpoint): Promise<void> {
  const [picked] = await pickFiles();
  if (!picked) return;
  const prefix = folderOf(key);
  if (
    prefix + picked.path !== key ||
    picked.file.size !== size ||
    picked.file.lastModified !== lastModified
  ) {
    throw new Error(
      "This file differs from the interrupted one. Select the original, or discard the upload.",
    );
  }
  enqueueUploads({ bucket, prefix }, [picked]);
}

async function discard({ bucket, key, uploadId }: Checkpoint): Promise<void> {
  await abortUpload({ bucket, key }, uploadId);
  removeCheckpoint(uploadId);
}
