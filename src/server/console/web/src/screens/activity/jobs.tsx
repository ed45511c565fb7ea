import { ListChecks, Plus } from "lucide-preact";
import { useState } from "preact/hooks";
import { admin, adminText } from "../../api/client";
import type { JobMetric, JobSummary } from "../../api/schema";
import { ALIAS, command, formatCount, visible } from "../../format";
import { may } from "../../session";
import {
  Async,
  Button,
  CodeBlock,
  Dialog,
  Empty,
  FormDialog,
  Menu,
  Notice,
  Status,
  Table,
  TextArea,
  Time,
  confirmAction,
  openDialog,
  useQuery,
} from "../../ui";
import { Intro } from "../common/layout";

type Job = JobSummary & JobMetric;

const TEMPLATE = `keyrotate:
  apiVersion: v1
  bucket: BUCKET
  encryption:
    type: sse-kms
    key: MASTER_KEY
`;

async function listJobs(signal: AbortSignal): Promise<Job[]> {
  const { jobs } = await admin("GET", "list-jobs", { signal });
  return Promise.all(
    jobs.reverse().map(async (job) => {
      const status = await admin("GET", "status-job", {
        query: { jobId: job.id },
        signal,
      });
      return { ...job, ...status.LastMetric! };
    }),
  );
}

export function Jobs() {
  return (
    <>
      <Intro text="Batch jobs move encrypted objects to another master key or key version.">
        <Button
          variant="primary"
          icon={Plus}
          hidden={!may("admin:StartBatchJob")}
          onClick={() => openDialog(<StartDialog />)}
        >
          Start job
        </Button>
      </Intro>
      <Async query={useQuery(listJobs, [], { refreshMs: 3000 })}>
        {(jobs) => (
          <Table
            label="Jobs"
            rows={jobs}
            rowKey={(job) => job.id}
            empty={
              <Empty icon={ListChecks} title="No jobs">
                Running and recently finished jobs appear here.
              </Empty>
            }
            columns={[
              { header: "Job", cell: (job) => job.id },
              { header: "Status", cell: (job) => <JobStatus job={job} /> },
              { header: "Started", cell: (job) => <Time value={job.started} />, optional: true },
              { header: "Started by", cell: (job) => visible(job.user), optional: true },
              {
                header: "Objects",
                cell: (job) => formatCount(job.rotation.objects),
                align: "right",
              },
              {
                header: "Failures",
                cell: (job) => formatCount(job.rotation.objectsFailed),
                align: "right",
                optional: true,
              },
              { header: "", cell: (job) => <JobMenu job={job} /> },
            ]}
          />
        )}
      </Async>
    </>
  );
}

function JobStatus({ job }: { job: Job }) {
  if (job.cancelled) return <Status tone="neutral">Cancelled</Status>;
  if (job.failed) return <Status tone="danger">Failed</Status>;
  return job.complete ? <Status tone="ok">Complete</Status> : <Status tone="info">Running</Status>;
}

function JobMenu({ job }: { job: Job }) {
  const cancel = () =>
    confirmAction({
      title: `Cancel ${job.id}?`,
      message: "Objects that the job has already processed keep their new key.",
      submitLabel: "Cancel job",
      command: command("batch", "cancel", ALIAS, job.id),
      onSubmit: () => admin("DELETE", "cancel-job", { query: { id: job.id } }),
    });
  const items = [
    {
      label: "Show details",
      hidden: !may("admin:DescribeBatchJob"),
      onSelect: () => openDialog(<JobDialog job={job} />),
    },
    ...(job.complete || job.failed
      ? []
      : [
          {
            label: "Cancel job",
            hidden: !may("admin:CancelBatchJob"),
            danger: true,
            onSelect: cancel,
          },
        ]),
  ];
  return <Menu label={`Actions for ${job.id}`} items={items} />;
}

function JobDialog({ job: { id, rotation } }: { job: Job }) {
  return (
    <Dialog wide title={id}>
      {rotation.lastError && (
        <Notice tone="danger" title="Last error">
          {visible(rotation.lastError)}
        </Notice>
      )}
      <Async
        query={useQuery(() => adminText("GET", "describe-job", { query: { jobId: id } }), [id])}
      >
        {(text) => <CodeBlock text={text} />}
      </Async>
    </Dialog>
  );
}

function StartDialog() {
  const [body, setBody] = useState(TEMPLATE);
  return (
    <FormDialog
      title="Start job"
      submitLabel="Start"
      success="Job started"
      command={command("batch", "start", ALIAS, "job.yaml")}
      onSubmit={() => admin("POST", "start-job", { body })}
    >
      <TextArea label="Definition (YAML)" rows={10} value={body} onChange={setBody} />
    </FormDialog>
  );
}
