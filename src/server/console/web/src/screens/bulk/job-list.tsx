import { useState } from "preact/hooks";
import { isResumable } from "../../api/bulk";
import { admin } from "../../api/client";
import type { BulkJobStatus, BulkRequest } from "../../api/schema";
import { ALIAS, command, visible } from "../../format";
import { may, session } from "../../session";
import {
  Async,
  Button,
  Card,
  Checkbox,
  FormDialog,
  openDialog,
  runAction,
  Time,
  useQuery,
} from "../../ui";
import { describeRequest, JobProblems, JobProgress } from "./job-status";
import { PreviewDialog } from "./preview-dialog";

const REFRESH_MS = 2000;

export function JobList() {
  const [all, setAll] = useState(false);
  const query = useQuery(
    (signal) => admin("GET", "bulk-jobs", { query: { all: `${all}` }, signal }),
    [all],
    { refreshMs: REFRESH_MS },
  );
  return (
    <Card
      title="Jobs"
      description="Bulk restores, deletions, copies and moves continue if you close this tab. Signing out stops them until you resume them."
      actions={
        may("admin:ListBatchJobs") && <Checkbox label="All users" checked={all} onChange={setAll} />
      }
    >
      <Async query={query}>
        {({ jobs }) =>
          jobs.length === 0 ? (
            <p class="muted">No recent jobs.</p>
          ) : (
            jobs.map((job) => <Job key={job.id} job={job} showUser={all} />)
          )
        }
      </Async>
    </Card>
  );
}

function Job({ job, showUser }: { job: BulkJobStatus; showUser: boolean }) {
  const { id, undo, user } = job;
  const isOwn = !showUser || user === session.value?.user;
  const title = describeRequest(job.request);
  return (
    <article class="job" aria-label={title}>
      <div class="row">
        <div class="grow">
          <strong>{title}</strong>
          <div class="small muted">
            <Time value={job.startedMs} /> · {showUser && `${visible(user)} · `}
            {id}
          </div>
        </div>
        <Button
          hidden={job.state !== "running" || !(isOwn || may("admin:CancelBatchJob"))}
          onClick={() => runAction(() => admin("POST", "bulk-jobs/cancel", { query: { id } }))}
        >
          Cancel
        </Button>
        <Button
          hidden={!isResumable(job) || !isOwn}
          onClick={() => openDialog(<ResumeDialog job={job} />)}
        >
          Resume
        </Button>
        {undo && (
          <Button onClick={() => openDialog(<UndoDialog id={id} undo={undo} />)}>Undo</Button>
        )}
      </div>
      <JobProgress job={job} />
      <JobProblems job={job} />
    </article>
  );
}

function ResumeDialog({ job: { id, request } }: { job: BulkJobStatus }) {
  const [pastErrors, setPastErrors] = useState(Boolean(request.continueOnError));
  const query = { id, continueOnError: `${pastErrors}` };
  return (
    <FormDialog
      title="Resume job"
      submitLabel="Resume"
      command={command("job", "resume", pastErrors && "--continue-on-error", ALIAS, id)}
      onSubmit={() => admin("POST", "bulk-jobs/resume", { query })}
    >
      <p>{describeRequest(request)}</p>
      <Checkbox
        label="Continue past errors"
        hint="Objects that are denied, over quota or unavailable are listed as failed."
        disabled={request.continueOnError}
        checked={pastErrors}
        onChange={setPastErrors}
      />
    </FormDialog>
  );
}

function UndoDialog({ id, undo }: { id: string; undo: BulkRequest }) {
  return (
    <PreviewDialog
      title="Undo job"
      submitLabel="Undo"
      command={command("undo", "--job", id, ALIAS)}
      requests={[undo]}
    >
      <p>
        {describeRequest(undo)}. This also reverts what others{" "}
        {undo.action.type === "undelete" ? "deleted" : "changed"} there during the job. Objects that
        changed later are skipped.
      </p>
    </PreviewDialog>
  );
}
