//! `undo`: previews and starts a bulk job that returns objects to an earlier state.

use admin_types::bulk::{BulkAction, BulkCounts, BulkRequest, LastChange};
use admin_types::routes::{PreviewBulkJob, StartBulkJob};
use clap::{ArgGroup, Args};
use s3_client::now;
use serde_json::json;
use types::Timestamp;

use crate::commands::job::{JobClient, format_key, format_request, progress_bar};
use crate::commands::parse_rewind;
use crate::error::Error;
use crate::input::ask_to_continue;
use crate::location::RemotePath;
use crate::output::{Output, format_size, parse_printed_time};
use crate::session::Session;

/// The most keys that a preview prints without `--dry-run` or `--json`.
const PREVIEW_KEYS_MAX: usize = 10;

/// Arguments of `undo`.
#[derive(Args)]
#[command(group(ArgGroup::new("mode").args(["last", "to", "deleted", "job"])))]
pub(crate) struct UndoArgs {
    /// ALIAS/BUCKET, ALIAS/BUCKET/FOLDER/ or ALIAS/BUCKET/KEY. With --job, only ALIAS.
    target: String,
    /// Undo the last N changes of each key (default: 1). An earlier undo counts as a change.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    last: Option<u32>,
    /// Only undo keys whose last change is of this type: PUT or DELETE.
    #[arg(long, value_name = "TYPE", value_parser = parse_change, conflicts_with_all = ["to", "deleted", "job"])]
    action: Option<LastChange>,
    /// Restore the state at TIME: an age such as 2h, a UTC time such as 2027-01-31T12:00, or a time
    /// as `ls` prints it, which includes the changes of that second.
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    to: Option<Timestamp>,
    /// With --to, keep the objects that did not exist at that time.
    #[arg(long, requires = "to", conflicts_with_all = ["last", "action", "deleted", "job"])]
    keep_new: bool,
    /// Undelete objects, and change no others.
    #[arg(long)]
    deleted: bool,
    /// With --deleted, only undelete what was deleted since TIME.
    #[arg(long, value_name = "TIME", value_parser = parse_start_time, requires = "deleted", conflicts_with_all = ["last", "action", "to", "job"])]
    since: Option<Timestamp>,
    /// Undo a job that `job ls` lists.
    #[arg(long, value_name = "ID")]
    job: Option<String>,
    /// Treat the target as a folder, and include all keys in it.
    #[arg(short, long)]
    recursive: bool,
    /// Do not ask before changing more than one key.
    #[arg(long)]
    force: bool,
    /// List every change without making it.
    #[arg(long)]
    dry_run: bool,
    /// Do not wait for the job to end.
    #[arg(long)]
    detach: bool,
}

pub(crate) fn parse_time(text: &str) -> Result<Timestamp, &'static str> {
    parse_rewind(text, now())
}

pub(crate) fn parse_start_time(text: &str) -> Result<Timestamp, &'static str> {
    parse_printed_time(text).map_or_else(|| parse_time(text), Ok)
}

fn parse_change(text: &str) -> Result<LastChange, &'static str> {
    match text.to_ascii_uppercase().as_str() {
        "PUT" => Ok(LastChange::Put),
        "DELETE" => Ok(LastChange::Delete),
        _ => Err("expected PUT or DELETE"),
    }
}

impl UndoArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        let target = session.parse_remote(&self.target)?;
        let jobs = JobClient::new(session, &self.target)?;
        let mut request = match &self.job {
            Some(id) => fetch_undo_request(&jobs, &target, id).await?,
            None => self.build_request(&target)?,
        };
        let counts = self.preview(&jobs, &mut request, session.output).await?;
        if counts.scanned == 0 {
            return Err(Error::Usage(format!(
                "`{target}` has no versions: check it with `ls --versions`, and add --recursive \
                 for a folder"
            )));
        }
        let summary = format!(
            "Preview: {}\n         {} to restore ({}), {} to delete, {} to skip, of {} checked",
            format_request(&request),
            counts.written,
            format_size(counts.bytes),
            counts.deleted,
            counts.skipped,
            counts.scanned
        );
        session
            .output
            .print(json!({ "preview": counts }), summary)?;
        let changes = counts.written + counts.deleted;
        // A restore that finds the requested state has succeeded. An undo has not, as in `mc`.
        let needs_change =
            counts.skipped + counts.failed > 0 || matches!(request.action, BulkAction::Undo { .. });
        if changes == 0 && needs_change {
            return Err(Error::Usage(format!(
                "`{target}` has no change that can be undone"
            )));
        }
        if changes == 0 || self.dry_run {
            return Ok(());
        }
        let warning = format!("this changes {changes} keys");
        if changes > 1 && !self.force && !ask_to_continue(&warning)? {
            return Err(Error::Usage(format!("{warning}: confirm with --force")));
        }
        request.expected_keys = Some(counts.scanned);
        let call = jobs.client.call_with(StartBulkJob, &request);
        jobs.start(call, self.detach).await
    }

    fn build_request(&self, target: &RemotePath) -> Result<BulkRequest, Error> {
        target.require_bucket()?;
        let folder = target.join("").key;
        let action = if let Some(time) = self.to {
            BulkAction::Restore {
                time_ms: time.as_millis(),
                keep_new: self.keep_new,
                keep_new_keys: false,
            }
        } else if self.deleted {
            BulkAction::Undelete {
                since_ms: self.since.map_or(0, Timestamp::as_millis),
            }
        } else if target.key == folder && !self.recursive {
            return Err(Error::Usage(format!(
                "`{target}` is a folder: use --to TIME or --deleted, or --recursive to undo the \
                 last change of every key, however old"
            )));
        } else {
            BulkAction::Undo {
                last: self.last.unwrap_or(1),
                only: self.action,
            }
        };
        Ok(BulkRequest {
            bucket: target.bucket.clone(),
            paths: vec![if self.recursive {
                folder
            } else {
                target.key.clone()
            }],
            action,
            cutoff_ms: None,
            continue_on_error: false,
            expected_keys: None,
        })
    }

    /// Prints the planned changes and returns their totals. Sets the cutoff of `request`, so that
    /// the job makes no other changes.
    async fn preview(
        &self,
        jobs: &JobClient<'_>,
        request: &mut BulkRequest,
        output: Output,
    ) -> Result<BulkCounts, Error> {
        let bar = progress_bar(output, "Checked {human_pos} keys");
        let limit = if self.dry_run || output.json {
            usize::MAX
        } else {
            PREVIEW_KEYS_MAX
        };
        let mut counts = BulkCounts::default();
        let (mut listed, mut scanned) = (0_usize, 0_u64);
        let mut after: Option<String> = None;
        loop {
            let call = jobs.client.call_with(PreviewBulkJob::default(), request);
            let call = call.without(&["after"]).or_query("after", after.as_deref());
            let page = jobs.send(call).await?;
            request.cutoff_ms = Some(page.cutoff_ms);
            for change in &page.changes {
                counts.record(change);
                listed += 1;
                if listed <= limit {
                    bar.suspend(|| output.print(json!(change), format_key(change)))?;
                }
            }
            scanned += page.counts.scanned;
            bar.set_position(scanned);
            after = page.next;
            if after.is_none() {
                break;
            }
        }
        bar.finish_and_clear();
        if listed > limit {
            output.print_line(format!(
                "... and {} more, which --dry-run lists",
                listed - limit
            ))?;
        }
        Ok(BulkCounts { scanned, ..counts })
    }
}

async fn fetch_undo_request(
    jobs: &JobClient<'_>,
    target: &RemotePath,
    id: &str,
) -> Result<BulkRequest, Error> {
    if !target.bucket.is_empty() {
        return Err(Error::Usage(format!(
            "--job undoes a whole job: use `{}` as the target",
            target.alias
        )));
    }
    let job = jobs.status(id).await?;
    let reason = if job.request.action.is_reversible() {
        "is still running: wait for it, or use `job cancel`"
    } else {
        "cannot be undone: if the bucket has versioning, use --to TIME"
    };
    job.undo
        .ok_or_else(|| Error::Usage(format!("job {id} {reason}")))
}
