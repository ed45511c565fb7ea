//! `migrate`: copies one deployment to another, and prints the progress and the findings.

use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::{Duration, Instant};

use clap::Args;
use indicatif::{ProgressBar, ProgressStyle};
use migrate::{Finding, FindingKind, Mode, Options, OwnData, Phase, Progress, Reporter};
use s3_client::{Responder, S3Client, TransportOptions};
use serde_json::{Value, json};
use tokio::time::sleep;

use crate::commands::admin::info::format_duration;
use crate::error::Error;
use crate::output::{Output, format_size, one_line};
use crate::session::Session;

/// How long a server may leave a request unanswered. MinIO lists large folders slowly.
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);
/// How often the progress is sampled, and redrawn on a terminal.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(200);
/// How often the progress is printed as JSON.
const JSON_INTERVAL: Duration = Duration::from_secs(1);
/// How often the progress is printed as a line of text.
const LINE_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Args)]
pub(crate) struct MigrateArgs {
    /// Alias of the source, with its root credentials. Only --move changes it.
    #[arg(value_name = "OLD")]
    source: String,
    /// Alias of the target, with its root credentials.
    #[arg(value_name = "NEW")]
    target: String,
    /// Change nothing; report what would be copied and what would not carry over.
    #[arg(long)]
    check: bool,
    /// Copy while OLD is in use: skip the verification, and leave lifecycle rules, notifications,
    /// quotas and default encryption for the last pass.
    #[arg(long, conflicts_with = "check")]
    presync: bool,
    /// Also read every version from both deployments and compare the data.
    #[arg(long, conflicts_with_all = ["check", "presync"])]
    verify_bytes: bool,
    /// Continue although clients have written to NEW. Keep their changes, and remove nothing.
    #[arg(long)]
    merge: bool,
    /// Make NEW equal to OLD. This deletes the identities that only NEW has, and what clients
    /// wrote to the migrated buckets.
    #[arg(long, conflicts_with = "merge", group = "removals")]
    overwrite: bool,
    /// Confirm that what OLD no longer has was deleted on purpose, and remove its copy from NEW.
    /// Needed after a final pass, after many deletions, and when rolling back.
    #[arg(long, conflicts_with = "merge", group = "removals")]
    remove: bool,
    /// Allow removals although OLD has offline drives, and --overwrite although no pass from OLD has
    /// written to NEW.
    #[arg(long, requires = "removals")]
    force: bool,
    /// Delete each object from OLD once its copy has been read back, so that both fit on the same
    /// disks. Stop the clients first. Needs --accept-only-copy.
    #[arg(long = "move", conflicts_with_all = ["presync", "overwrite", "remove"])]
    moves: bool,
    /// Confirm that NEW will have the only copy of the moved objects.
    #[arg(long, requires = "moves")]
    accept_only_copy: bool,
    /// Apply lifecycle rules although they expire versions at once.
    #[arg(long)]
    apply_lifecycle: bool,
    /// Add to MinIO's policies the actions that they implied there, such as s3:GetObjectVersion for
    /// s3:GetObject. No credential gains a right. Later passes keep adding them.
    #[arg(long)]
    add_implied_actions: bool,
    /// Copy versions without the tags and ETags that NEW rejects, and accept altered metadata and
    /// the loss of rights that MinIO implied.
    #[arg(long)]
    accept_differences: bool,
    /// Do not copy users, groups, policies and access keys.
    #[arg(long)]
    skip_identities: bool,
    /// Copy root's access keys and administrative rights although NEW has other users.
    #[arg(long, conflicts_with = "skip_identities")]
    trust_admins: bool,
    /// Migrate only this bucket, and the identities. Can be repeated.
    #[arg(long, value_name = "NAME")]
    bucket: Vec<String>,
    /// Do not search for keys such as `a/b` below an object `a`, which MinIO does not list.
    #[arg(long)]
    skip_hidden_keys: bool,
    /// Ask for the root password from before a rotation, to read the record of earlier passes.
    /// Without a terminal, read it from standard input.
    #[arg(long)]
    previous_secret_key: bool,
    /// Number of keys to process concurrently.
    #[arg(long, value_name = "N", default_value = "32")]
    workers: NonZeroUsize,
}

impl MigrateArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        let source = connect(session, &self.source)?;
        let target = connect(session, &self.target)?;
        if self.moves && !self.accept_only_copy && !self.check {
            return Err(Error::Usage(format!(
                "--move deletes the objects from `{}`, and leaves no fallback. Preview it with --check, \
                 then add --accept-only-copy",
                self.source
            )));
        }
        let ask = || crate::input::read_secret("Previous secret key: ");
        let previous_secret = self.previous_secret_key.then(ask).transpose()?;
        let options = self.options(previous_secret.map(auth::SecretKey::new));
        let mode = options.mode;
        let merges = options.own_data == OwnData::Keep;
        let progress = run_reported(session.output, async |reporter| {
            migrate::run(source, target, options, reporter).await
        })
        .await?;
        // Only a verification shows whether a failure has left a difference.
        let problems = if mode == Mode::Presync || merges {
            progress.differences + progress.failures
        } else {
            progress.differences
        };
        let mut text = summary(mode, &progress, problems);
        if merges {
            text += " The target's own changes were kept.";
        }
        if let count @ 1.. = progress.versions_freed {
            text += &format!(
                " {count} versions ({}) were deleted from the source.",
                format_size(progress.bytes_freed)
            );
        }
        print_summary(
            session.output,
            counters("summary", &progress),
            &text,
            problems,
        )
    }

    fn options(self, previous_secret: Option<auth::SecretKey>) -> Options {
        Options {
            mode: match (self.check, self.presync) {
                (true, _) => Mode::Check,
                (_, true) => Mode::Presync,
                _ => Mode::Complete,
            },
            own_data: match (self.merge, self.overwrite) {
                (true, _) => OwnData::Keep,
                (_, true) => OwnData::Overwrite,
                _ => OwnData::Refuse,
            },
            buckets: self.bucket.into_iter().collect(),
            is_forced: self.force,
            removes: self.remove,
            moves: self.moves,
            applies_due_rules: self.apply_lifecycle,
            accepts_differences: self.accept_differences,
            add_implied_actions: self.add_implied_actions,
            copies_identities: !self.skip_identities,
            trusts_admins: self.trust_admins,
            verifies_bytes: self.verify_bytes,
            finds_hidden_keys: !self.skip_hidden_keys,
            workers: self.workers,
            previous_secret,
            ..Options::default()
        }
    }
}

/// Runs `work`, and prints its findings and progress. Returns its final counters.
pub(super) async fn run_reported(
    output: Output,
    work: impl AsyncFnOnce(Arc<Reporter>) -> Result<(), s3_client::Error>,
) -> Result<Progress, Error> {
    let mut meter = Meter::new(output);
    let bar = meter.bar.clone();
    let reporter = Arc::new(Reporter::new(move |finding| {
        // A failure to print must not stop the work; the exit status still tells.
        let _ = bar.suspend(|| print_finding(output, finding));
    }));
    let mut work = std::pin::pin!(work(Arc::clone(&reporter)));
    let result = loop {
        tokio::select! {
            result = &mut work => break result,
            () = sleep(SAMPLE_INTERVAL) => meter.show(&reporter.progress())?,
        }
    };
    meter.bar.finish_and_clear();
    result?;
    Ok(reporter.progress())
}

/// Prints the last record of a command, and fails if there are `problems`.
pub(super) fn print_summary(
    output: Output,
    mut record: Value,
    text: &str,
    problems: u64,
) -> Result<(), Error> {
    record["status"] = json!(if problems == 0 { "success" } else { "error" });
    output.print(record, text)?;
    match problems {
        0 => Ok(()),
        _ => Err(Error::PartialFailure(1)),
    }
}

/// Returns a client for Sarsen or MinIO, which accepts no response of a proxy.
pub(super) fn connect(session: &Session, text: &str) -> Result<Arc<S3Client>, Error> {
    let remote = session.parse_remote(text)?;
    if !remote.bucket.is_empty() {
        return Err(Error::Usage(format!(
            "`{text}` is not an alias. `migrate` selects buckets with --bucket"
        )));
    }
    let transport = TransportOptions {
        idle_timeout: Some(IDLE_TIMEOUT),
        responder: Responder::WithRequestId,
        ..session.transport.clone()
    };
    let alias = session.config.alias(&remote.alias).unwrap_or_default();
    Ok(Arc::new(session.client_with(
        &remote.alias,
        &alias,
        transport,
    )?))
}

fn print_finding(output: Output, finding: &Finding) -> Result<(), Error> {
    let (kind, label) = match finding.kind {
        FindingKind::Warning => ("warning", "Warning"),
        FindingKind::Removal => ("removal", "Removed"),
        FindingKind::Repair => ("repair", "Repaired"),
        FindingKind::Failure => ("failure", "Failed"),
        FindingKind::Difference => ("difference", "Differs"),
    };
    let Finding {
        subject,
        version_id,
        message,
        ..
    } = finding;
    let record = json!({
        "status": if matches!(kind, "failure" | "difference") { "error" } else { "success" },
        "type": kind,
        "subject": subject,
        "versionId": version_id,
        "message": message,
    });
    let version = version_id.as_ref().map(|id| format!(" (version {id})"));
    let line = format!(
        "{label}: {subject}{}: {message}",
        version.unwrap_or_default()
    );
    output.print(
        record,
        format_args!("{}.", one_line(line.trim_end_matches('.'))),
    )
}

pub(super) fn counters(kind: &str, progress: &Progress) -> Value {
    json!({
        "type": kind,
        "versionsToCopy": progress.versions_total,
        "bytesToCopy": progress.bytes_total,
        "versionsCopied": progress.versions_copied,
        "bytesCopied": progress.bytes_copied,
        "versionsUpdated": progress.versions_updated,
        "versionsRemoved": progress.versions_removed,
        "versionsFreed": progress.versions_freed,
        "settingsChanged": progress.settings_changed,
        "rightsWarnings": progress.rights_warnings,
        "failures": progress.failures,
        "differences": progress.differences,
    })
}

fn summary(mode: Mode, progress: &Progress, problems: u64) -> String {
    let (heading, versions, bytes) = match mode {
        Mode::Check => ("To do", progress.versions_total, progress.bytes_total),
        _ => ("Done", progress.versions_copied, progress.bytes_copied),
    };
    let rights = "Some credentials lose the rights that the warnings name.";
    let verdict = match (mode, problems) {
        (Mode::Check, 0) if progress.rights_warnings > 0 => {
            format!("{rights} No other obstacles were found. Nothing was changed.")
        }
        (Mode::Complete, 0) if progress.rights_warnings > 0 => {
            format!("{rights} The verification found no other differences.")
        }
        (Mode::Check, 0) => "No obstacles were found. Nothing was changed.".to_owned(),
        (Mode::Check, _) => format!("Obstacles: {problems}. Nothing was changed."),
        (Mode::Presync, 0) => "Before the cutover, migrate again without --presync.".to_owned(),
        (Mode::Presync, _) => format!("Failures and obstacles: {problems}."),
        (Mode::Complete, 0) => "The verification found no differences.".to_owned(),
        (Mode::Complete, _) => format!("The migration is incomplete. Differences: {problems}."),
    };
    format!(
        "{heading}: {versions} versions ({}) copied, {} updated, {} removed; {} settings changed.\n\
         {verdict}",
        format_size(bytes),
        progress.versions_updated,
        progress.versions_removed,
        progress.settings_changed,
    )
}

/// Shows the progress: in place on a terminal, and otherwise as lines.
struct Meter {
    output: Output,
    bar: ProgressBar,
    phase: Phase,
    phase_started: Instant,
    printed: Instant,
}

impl Meter {
    fn new(output: Output) -> Self {
        let bar = match ProgressStyle::with_template("{wide_msg}") {
            Ok(style) if output.shows_progress() => ProgressBar::new_spinner().with_style(style),
            _ => ProgressBar::hidden(),
        };
        Self {
            output,
            bar,
            phase: Phase::Scan,
            phase_started: Instant::now(),
            printed: Instant::now(),
        }
    }

    fn show(&mut self, progress: &Progress) -> Result<(), Error> {
        if std::mem::replace(&mut self.phase, progress.phase) != progress.phase {
            self.phase_started = Instant::now();
        }
        let (record, line) = describe(progress, self.phase_started.elapsed().max(SAMPLE_INTERVAL));
        let interval = if self.output.json {
            JSON_INTERVAL
        } else {
            LINE_INTERVAL
        };
        if self.output.shows_progress() {
            self.bar.set_message(line);
        } else if !self.output.quiet && self.printed.elapsed() >= interval {
            self.printed = Instant::now();
            self.output.print(record, line)?;
        }
        Ok(())
    }
}

/// Describes a phase that has run for `elapsed`.
fn describe(progress: &Progress, elapsed: Duration) -> (Value, String) {
    let rate = |count: u64| (count as f64 / elapsed.as_secs_f64()) as u64;
    let mut record = counters("progress", progress);
    let (phase, label) = match progress.phase {
        Phase::Scan => ("scan", "Scanning"),
        Phase::Copy if progress.waiting_for_space > 0 => ("wait", "Waiting for free space"),
        Phase::Copy => ("copy", "Copying"),
        Phase::Verify => ("verify", "Verifying"),
    };
    record["phase"] = json!(phase);
    record["versionsListed"] = json!(progress.listed);
    if progress.phase != Phase::Copy {
        let listed = progress.listed;
        let rate = rate(progress.listed);
        return (record, format!("{label}: {listed} versions, {rate}/s"));
    }
    let remaining = progress.remaining_time(elapsed);
    record["bytesPerSecond"] = json!(rate(progress.bytes_copied));
    record["versionsPerSecond"] = json!(rate(progress.versions_copied));
    record["etaSeconds"] = json!(remaining.map(|time| time.as_secs()));
    let line = format!(
        "{label}: {} of {} versions, {} of {}, {}/s, {} versions/s, ETA {}",
        progress.versions_copied,
        progress.versions_total,
        format_size(progress.bytes_copied),
        format_size(progress.bytes_total),
        format_size(rate(progress.bytes_copied)),
        rate(progress.versions_copied),
        remaining.map_or_else(|| "unknown".to_owned(), format_duration),
    );
    (record, line)
}
