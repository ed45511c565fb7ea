import { useLayoutEffect, useMemo, useState } from "preact/hooks";
import { isResumable, runJobs, sumCounts } from "../../api/bulk";
import type { Guard } from "../../api/change";
import { ApiError } from "../../api/error";
import type { BulkJobStatus, BulkRequest } from "../../api/schema";
import { formatSentence, visible } from "../../format";
import { href, navigate, route } from "../../router";
import { session } from "../../session";
import {
  Button,
  Dialog,
  ErrorNotice,
  Form,
  type FormProps,
  refreshQueries,
  showError,
  toast,
  useCloseDialog,
} from "../../ui";
import { viewHref } from "../objects/paths";
import { describeCounts, JobProblems, JobProgress } from "./job-status";

/** Runs jobs and shows their progress. Rejects unless all of them complete. */
export type RunJobs = (requests: BulkRequest[]) => Promise<void>;

export interface JobDialogProps extends Omit<FormProps, "onSubmit"> {
  title: string;
  /** `cancel` aborts when the user selects Cancel. */
  onSubmit: (run: RunJobs, cancel: AbortSignal, guard: Guard) => Promise<unknown>;
  /** Where to go after a success, if the dialog is still open. */
  successHref?: string;
}

/** A form that starts bulk jobs. Cancel stops them, but closing the dialog does not. */
export function JobDialog({ title, onSubmit, successHref, children, ...form }: JobDialogProps) {
  const close = useCloseDialog();
  const state = useMemo(() => ({ cancel: new AbortController(), open: true, running: false }), []);
  const { signal } = state.cancel;
  const [shown, setShown] = useState<{ jobs: BulkJobStatus[]; total?: number; outage?: unknown }>({
    jobs: [],
  });
  useLayoutEffect(
    () => () => {
      state.open = false;
      if (state.running && !signal.aborted && session.value)
        toast("The job continues. See Transfers.");
    },
    [],
  );

  const run: RunJobs = async (requests) => {
    const total = requests.length;
    let jobs: BulkJobStatus[] = [];
    state.running = true;
    try {
      jobs = await runJobs(requests, signal, (jobs, outage) => setShown({ jobs, total, outage }));
    } finally {
      state.running = false;
      setShown({ jobs });
    }
    const last = jobs.at(-1);
    if (!last) return signal.throwIfAborted();
    const counts = sumCounts(...jobs.map((job) => job.progress.counts));
    const summary = describeCounts(last.request.action, counts);
    if (jobs.filter((job) => job.state === "completed").length === total) return toast(summary);
    const sentences = [
      summary,
      last.progress.error && formatSentence(visible(last.progress.error)),
      isResumable(last) && `The job is ${last.state}. You can resume it under Transfers.`,
      jobs.length < total && "The rest of the selection was not started.",
    ];
    throw new Error(sentences.filter(Boolean).join(" "));
  };

  const submit = async (guard: Guard) => {
    try {
      await onSubmit(run, signal, guard);
    } catch (error) {
      refreshQueries();
      // After a failed request, the job may not have been cancelled.
      if (signal.aborted && !(error instanceof ApiError))
        toast("Cancelled. The changes so far remain.");
      else if (!state.open && session.value) showError(error);
      throw error;
    }
    if (!state.open) return;
    close();
    if (successHref) navigate(successHref, { isGuarded: false });
    else if (route.value.path[0] === "objects")
      navigate(viewHref({ key: undefined, asOf: undefined }), { replace: true });
  };
  const cancel = () => {
    state.cancel.abort();
    close();
  };

  const { jobs, total = 0, outage } = shown;
  const current = total > 0 && jobs.at(-1);
  return (
    <Dialog title={title}>
      <Form {...form} onSubmit={submit} onCancel={cancel}>
        {current ? (
          <>
            <JobProgress key={current.id} job={current} />
            {outage !== undefined && <ErrorNotice title="The progress is unknown" error={outage} />}
            <p class="muted">
              {jobs.length < total
                ? `This is job ${jobs.length} of ${total}. Keep this tab open until the last one starts.`
                : "The job continues if you close this tab."}{" "}
              Signing out stops it.
            </p>
            <div>
              <Button href={href("transfers")} onClick={close}>
                Continue in the background
              </Button>
            </div>
          </>
        ) : (
          <>
            {children}
            {jobs.map((job) => (
              <JobProblems key={job.id} job={job} />
            ))}
          </>
        )}
      </Form>
    </Dialog>
  );
}
