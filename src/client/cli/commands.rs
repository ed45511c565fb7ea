//! Command-line definition and dispatch. Commands and flags follow MinIO's `mc`.

mod acl;
mod admin;
mod alias;
mod anonymous;
mod batch;
mod bucket_access;
mod buckets;
mod cors;
mod cp;
mod diff;
mod doctor;
mod encrypt;
mod event;
mod find;
mod health;
mod idp;
mod ilm;
mod job;
mod legalhold;
mod ls;
mod migrate;
mod minio_features;
mod mirror;
mod objects;
mod od;
mod prefix_usage;
mod quota;
mod replicate;
mod retention;
mod rm;
mod selection;
mod share;
mod standby;
mod support;
mod tag;
mod undo;
mod update;
mod version;
mod watch;
mod website;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use clap::{Args, Parser, Subcommand};
use clap_complete::Shell;
use futures_util::FutureExt;
use http::{HeaderName, HeaderValue};
use s3_client::{HostOverride, SseRules, now};
use types::Timestamp;

use crate::commands::admin::keys::parse_date;
use crate::error::Error;
use crate::help::{completion, reference};
use crate::list::ListMode;
use crate::output::parse_printed_time;
use crate::session::Session;

/// Polling interval of `--watch`.
const WATCH_INTERVAL: Duration = Duration::from_secs(2);

/// Manage buckets, objects and users on any S3-compatible server.
///
/// Register a server with `alias set`, then address its objects as ALIAS/BUCKET/KEY.
#[derive(Parser)]
#[command(name = "sarsen", version = release::VERSION, args_override_self = true)]
pub(crate) struct Cli {
    #[command(subcommand)]
    pub(crate) command: Command,
    #[command(flatten)]
    pub(crate) global: GlobalArgs,
}

/// Flags accepted by every command.
#[derive(Args)]
#[command(next_help_heading = "Global options")]
pub(crate) struct GlobalArgs {
    /// Directory that contains config.json (default: ~/.mc).
    #[arg(
        short = 'C',
        long,
        alias = "config-folder",
        global = true,
        value_name = "DIR"
    )]
    pub(crate) config_dir: Option<PathBuf>,
    /// Print output as JSON lines.
    #[arg(long, global = true)]
    pub(crate) json: bool,
    /// Hide the progress bar.
    #[arg(short, long, global = true)]
    pub(crate) quiet: bool,
    /// Disable colored output.
    #[arg(long, global = true)]
    pub(crate) no_color: bool,
    /// Skip TLS certificate verification.
    #[arg(long, global = true)]
    pub(crate) insecure: bool,
    /// Log each request to standard error.
    #[arg(long, global = true)]
    pub(crate) debug: bool,
    /// Limit the upload rate to SIZE per second, such as 5MiB.
    #[arg(long, global = true, value_name = "SIZE", value_parser = find::parse_size)]
    pub(crate) limit_upload: Option<u64>,
    /// Limit the download rate to SIZE per second.
    #[arg(long, global = true, value_name = "SIZE", value_parser = find::parse_size)]
    pub(crate) limit_download: Option<u64>,
    /// Resolve HOST to this IP address instead of using DNS.
    #[arg(long, global = true, value_name = "HOST[:PORT]=IP", value_parser = s3_client::parse_override)]
    pub(crate) resolve: Vec<HostOverride>,
    /// Send this header with every request.
    #[arg(short = 'H', long, global = true, value_name = "NAME:VALUE", value_parser = parse_header)]
    pub(crate) custom_header: Vec<(HeaderName, HeaderValue)>,
    /// Ignored; accepted for compatibility with `mc`.
    #[arg(long = "disable-pager", alias = "dp", global = true, hide = true)]
    _disable_pager: bool,
}

fn parse_header(text: &str) -> Result<(HeaderName, HeaderValue), String> {
    let parse = || {
        let (name, value) = text.split_once(':')?;
        let value = HeaderValue::from_bytes(value.trim().as_bytes()).ok()?;
        Some((name.trim().parse().ok()?, value))
    };
    parse().ok_or_else(|| "expected NAME:VALUE".to_owned())
}

/// Top-level commands.
#[derive(Subcommand)]
pub(crate) enum Command {
    /// Manage server aliases and their credentials.
    #[command(subcommand)]
    Alias(alias::AliasCommand),
    /// Legacy name of `alias`.
    #[command(hide = true, subcommand)]
    Config(alias::LegacyConfigCommand),
    /// List buckets, objects, or files.
    #[command(visible_alias = "list")]
    Ls(ls::LsArgs),
    /// Create a bucket.
    Mb(buckets::MbArgs),
    /// Remove a bucket.
    Rb(buckets::RbArgs),
    /// Copy objects and files.
    #[command(alias = "copy", visible_aliases = ["get", "put"])]
    Cp(cp::CpArgs),
    /// Move objects and files.
    #[command(alias = "move")]
    Mv(cp::CpArgs),
    /// Synchronize a folder, bucket or server to another.
    Mirror(mirror::MirrorArgs),
    /// Migrate from MinIO to Sarsen, or back: users, bucket settings and all versions.
    Migrate(migrate::MigrateArgs),
    /// List the differences between two folders.
    Diff(diff::DiffArgs),
    /// Remove objects.
    #[command(alias = "remove")]
    Rm(rm::RmArgs),
    /// Undo changes, undelete objects, or restore a bucket or folder to an earlier time.
    ///
    /// Needs versioning. Unlike `mc undo`, it only adds versions and delete markers, so it can
    /// itself be undone. The server does the work, and continues if the client exits.
    Undo(undo::UndoArgs),
    /// Manage the jobs that restore, delete, copy or move many objects.
    #[command(subcommand)]
    Job(job::JobCommand),
    /// Print the contents of objects.
    Cat(objects::CatArgs),
    /// Print the first lines of objects.
    Head(objects::HeadArgs),
    /// Upload standard input to an object.
    Pipe(objects::PipeArgs),
    /// Measure the upload or download of a single stream.
    Od(od::OdArgs),
    /// Show the metadata of objects, buckets or files.
    Stat(objects::StatArgs),
    /// Find objects and files by name, size or age.
    Find(find::FindArgs),
    /// Summarize storage usage by folder, or find the largest prefixes.
    Du(find::DuArgs),
    /// List folders as a tree.
    Tree(find::TreeArgs),
    /// Generate presigned URLs.
    #[command(subcommand)]
    Share(share::ShareCommand),
    /// Manage bucket and object tags.
    #[command(subcommand)]
    Tag(tag::TagCommand),
    /// Manage the retention of objects, and the default retention of buckets.
    #[command(subcommand)]
    Retention(retention::RetentionCommand),
    /// Manage legal holds on objects.
    #[command(subcommand)]
    Legalhold(legalhold::LegalHoldCommand),
    /// Manage anonymous access to a bucket.
    #[command(alias = "policy")]
    Anonymous(anonymous::AnonymousArgs),
    /// Manage a deployment and its users, groups, policies and access keys.
    #[command(subcommand)]
    Admin(admin::AdminCommand),
    /// Manage OIDC and LDAP identity providers.
    #[command(subcommand)]
    Idp(idp::IdpCommand),
    /// Run performance tests and diagnostics.
    Support(support::SupportArgs),
    /// Manage bucket versioning.
    #[command(subcommand)]
    Version(version::VersionCommand),
    /// Manage a bucket's CORS rules.
    #[command(subcommand)]
    Cors(cors::CorsCommand),
    /// Serve a bucket as a static website.
    #[command(subcommand)]
    Website(website::WebsiteCommand),
    /// Manage a bucket's public access block.
    #[command(subcommand)]
    PublicAccess(bucket_access::PublicAccessCommand),
    /// Manage a bucket's object ownership, which enables or disables ACLs.
    #[command(subcommand)]
    Ownership(bucket_access::OwnershipCommand),
    /// Manage the ACLs of buckets and objects.
    #[command(subcommand)]
    Acl(acl::AclCommand),
    /// Manage default bucket encryption.
    #[command(subcommand)]
    Encrypt(encrypt::EncryptCommand),
    /// Manage lifecycle rules, which expire objects.
    #[command(subcommand)]
    Ilm(Box<ilm::IlmCommand>),
    /// Manage a bucket's notification rules.
    #[command(subcommand)]
    Event(event::EventCommand),
    /// Print the events of a bucket, or of all buckets, as they happen.
    Watch(watch::WatchArgs),
    /// Manage the replication of a bucket to other servers.
    #[command(subcommand)]
    Replicate(Box<replicate::ReplicateCommand>),
    /// Keep a second site current, and fail over to it.
    #[command(subcommand)]
    Standby(Box<standby::StandbyCommand>),
    /// Manage batch key rotation jobs.
    #[command(subcommand)]
    Batch(batch::BatchCommand),
    /// Manage bucket quotas.
    #[command(subcommand)]
    Quota(quota::QuotaCommand),
    /// List what needs attention, with remedies. Fails unless the deployment is healthy.
    Doctor(doctor::DoctorArgs),
    /// Wait until a server accepts reads and writes.
    Ready(health::ReadyArgs),
    /// Measure a server's response time.
    Ping(health::PingArgs),
    /// Replace this program with a newer, signed release.
    Update(update::SelfUpdateArgs),
    /// Print a shell script that completes commands, aliases and remote paths.
    Completion {
        /// Shell to generate the script for.
        shell: Shell,
    },
    /// Print the completions of a command line, for the completion scripts.
    #[command(name = "__complete", hide = true)]
    Complete {
        /// The command line up to the cursor.
        line: String,
        /// The text that Bash replaces.
        bash_word: Option<String>,
    },
    /// Write the command reference as Markdown pages.
    #[command(hide = true)]
    Reference {
        /// Output directory.
        directory: PathBuf,
    },
}

impl Command {
    /// Returns whether the command makes a series of changes, and so must keep running when
    /// standard output is closed.
    pub(crate) fn ignores_broken_pipe(&self) -> bool {
        matches!(
            self,
            Self::Cp(_)
                | Self::Mv(_)
                | Self::Mirror(_)
                | Self::Migrate(_)
                | Self::Standby(_)
                | Self::Admin(admin::AdminCommand::Apply(_))
                | Self::Rm(_)
                | Self::Undo(_)
                | Self::Job(_)
                | Self::Mb(_)
                | Self::Rb(_)
                | Self::Retention(
                    retention::RetentionCommand::Set { .. } | retention::RetentionCommand::Clear(_)
                )
                | Self::Legalhold(
                    legalhold::LegalHoldCommand::Set(_) | legalhold::LegalHoldCommand::Clear(_)
                )
        )
    }

    pub(crate) async fn run(
        self,
        mut session: Session,
        server: clap::Command,
    ) -> Result<(), Error> {
        match self {
            Self::Alias(subcommand)
            | Self::Config(alias::LegacyConfigCommand::Host(subcommand)) => {
                return subcommand.run(&mut session).await;
            }
            _ => {}
        }
        session.transport.sse = self.sse_rules()?;
        for prefix in session.transport.sse.prefixes() {
            // Reject a mistyped alias or prefix, which would silently leave objects unencrypted.
            session.parse_remote(prefix)?;
            self.check_sse_prefix(prefix)?;
        }
        if self.reads_inside_zip() {
            session
                .transport
                .headers
                .insert("x-minio-extract", HeaderValue::from_static("true"));
        }
        let session = Arc::new(session);
        // Each command is boxed, so that the compiler does not merge them all into one function.
        match self {
            Self::Alias(_) | Self::Config(_) => Ok(()),
            Self::Ls(ls) => ls.run(&session).boxed_local().await,
            Self::Mb(mb) => mb.run(&session).boxed_local().await,
            Self::Rb(rb) => rb.run(&session).boxed_local().await,
            Self::Cp(cp) => cp.run(&session, false).boxed_local().await,
            Self::Mv(cp) => cp.run(&session, true).boxed_local().await,
            Self::Mirror(mirror) => mirror.run(&session).boxed_local().await,
            Self::Migrate(migrate) => migrate.run(&session).boxed_local().await,
            Self::Diff(diff) => diff.run(&session).boxed_local().await,
            Self::Rm(rm) => rm.run(&session).boxed_local().await,
            Self::Undo(undo) => undo.run(&session).boxed_local().await,
            Self::Job(subcommand) => subcommand.run(&session).boxed_local().await,
            Self::Cat(cat) => cat.run(&session).boxed_local().await,
            Self::Head(head) => head.run(&session).boxed_local().await,
            Self::Pipe(pipe) => pipe.run(&session).boxed_local().await,
            Self::Od(od) => od.run(&session).boxed_local().await,
            Self::Stat(stat) => stat.run(&session).boxed_local().await,
            Self::Find(find) => find.run(&session).boxed_local().await,
            Self::Du(du) => du.run(&session).boxed_local().await,
            Self::Tree(tree) => tree.run(&session).boxed_local().await,
            Self::Share(subcommand) => subcommand.run(&session).boxed_local().await,
            Self::Tag(subcommand) => subcommand.run(&session).boxed_local().await,
            Self::Retention(subcommand) => subcommand.run(&session).boxed_local().await,
            Self::Legalhold(subcommand) => subcommand.run(&session).boxed_local().await,
            Self::Anonymous(anonymous) => anonymous.run(&session).boxed_local().await,
            Self::Admin(subcommand) => subcommand.run(&session).boxed_local().await,
            Self::Idp(subcommand) => subcommand.run(&session).boxed_local().await,
            Self::Support(support) => support.command.run(&session).boxed_local().await,
            Self::Version(subcommand) => subcommand.run(&session).boxed_local().await,
            Self::Website(subcommand) => subcommand.run(&session).boxed_local().await,
            Self::Cors(subcommand) => subcommand.run(&session).boxed_local().await,
            Self::PublicAccess(subcommand) => subcommand.run(&session).boxed_local().await,
            Self::Acl(subcommand) => subcommand.run(&session).boxed_local().await,
            Self::Ownership(subcommand) => subcommand.run(&session).boxed_local().await,
            Self::Encrypt(subcommand) => subcommand.run(&session).boxed_local().await,
            Self::Ilm(subcommand) => subcommand.run(&session).boxed_local().await,
            Self::Event(subcommand) => subcommand.run(&session).boxed_local().await,
            Self::Watch(watch) => watch.run(&session).boxed_local().await,
            Self::Batch(subcommand) => subcommand.run(&session).boxed_local().await,
            Self::Replicate(subcommand) => subcommand.run(&session).boxed_local().await,
            Self::Standby(subcommand) => subcommand.run(&session).boxed_local().await,
            Self::Quota(subcommand) => subcommand.run(&session).boxed_local().await,
            Self::Doctor(doctor) => doctor.run(&session).boxed_local().await,
            Self::Ready(ready) => ready.run(&session).boxed_local().await,
            Self::Ping(ping) => ping.run(&session).boxed_local().await,
            Self::Update(update) => update.run(&session).boxed_local().await,
            Self::Completion { shell } => completion::print_script(&session, shell, server),
            Self::Complete { line, bash_word } => {
                completion::print_candidates(&session, &line, bash_word.as_deref(), server)
                    .boxed_local()
                    .await
            }
            Self::Reference { directory } => reference::write(&directory, server),
        }
    }

    /// Fails if an encryption prefix cannot match any path that the command copies.
    ///
    /// Read-only commands need no check, because the server reports a missing key.
    fn check_sse_prefix(&self, prefix: &str) -> Result<(), Error> {
        let overlaps = |path: &String| {
            let folder = format!("{}/", path.trim_end_matches('/'));
            path.starts_with(prefix) || prefix.starts_with(folder.as_str())
        };
        let is_used = match self {
            Self::Cp(cp) | Self::Mv(cp) => cp.paths.iter().any(overlaps),
            Self::Mirror(mirror) => overlaps(&mirror.source) || overlaps(&mirror.target),
            Self::Pipe(pipe) => pipe.path.starts_with(prefix),
            _ => true,
        };
        if is_used {
            return Ok(());
        }
        // The text after `=` may be an encryption key, so do not print it.
        let redacted = prefix.split('=').next().unwrap_or_default();
        Err(Error::Usage(format!(
            "the --enc prefix `{redacted}` matches neither source nor target: correct or remove \
             it"
        )))
    }

    fn reads_inside_zip(&self) -> bool {
        match self {
            Self::Ls(ls) => ls.zip,
            Self::Cat(cat) => cat.zip,
            Self::Head(head) => head.zip,
            Self::Cp(cp) => cp.zip,
            _ => false,
        }
    }

    fn sse_rules(&self) -> Result<SseRules, Error> {
        match self {
            Self::Cp(cp) | Self::Mv(cp) => cp.transfer.object.sse.rules(),
            Self::Mirror(mirror) => mirror.transfer.object.sse.rules(),
            Self::Pipe(pipe) => pipe.object.sse.rules(),
            Self::Cat(cat) => cat.sse.rules(),
            Self::Head(head) => head.sse.rules(),
            Self::Stat(stat) => stat.sse.rules(),
            _ => Ok(SseRules::default()),
        }
    }
}

/// Flags that filter by modification time.
#[derive(Args, Clone, Copy)]
pub(crate) struct AgeFilter {
    /// Only include entries older than AGE, such as 7d or 1h30m, or modified up to a UTC date or
    /// time.
    #[arg(long, value_name = "AGE", value_parser = AgeLimit::parse)]
    older_than: Option<AgeLimit>,
    /// Only include entries newer than AGE, such as 7d or 1h30m.
    #[arg(long, value_name = "AGE", value_parser = parse_duration)]
    newer_than: Option<Duration>,
}

/// The value of `--older-than`.
#[derive(Clone, Copy)]
enum AgeLimit {
    Age(Duration),
    Time(Timestamp),
}

impl AgeLimit {
    fn parse(text: &str) -> Result<Self, String> {
        let time = || parse_time(text).map(Self::Time);
        let limit = types::parse_duration(text).map(Self::Age).or_else(time);
        limit.ok_or_else(|| {
            "expected a duration or date such as 30d, 1h30m or 2027-01-31".to_owned()
        })
    }
}

impl AgeFilter {
    pub(crate) fn is_unset(self) -> bool {
        self.older_than.is_none() && self.newer_than.is_none()
    }

    pub(crate) fn matches(self, modified: Timestamp, now: Timestamp) -> bool {
        let age = Duration::from_millis(now.as_millis().saturating_sub(modified.as_millis()));
        let is_old = |limit| match limit {
            AgeLimit::Age(limit) => age >= limit,
            AgeLimit::Time(limit) => modified <= limit,
        };
        self.older_than.is_none_or(is_old) && self.newer_than.is_none_or(|limit| age < limit)
    }
}

/// Flags that select object versions.
#[derive(Args, Clone, Copy, Default)]
pub(crate) struct VersionArgs {
    /// Include all object versions.
    #[arg(long)]
    versions: bool,
    #[command(flatten)]
    rewind_args: RewindArgs,
}

impl VersionArgs {
    pub(crate) fn list_mode(self) -> ListMode {
        if self.versions {
            self.rewind_args
                .rewind
                .map_or(ListMode::Versions, ListMode::VersionsUntil)
        } else {
            self.rewind_args.list_mode()
        }
    }
}

/// The `--rewind` flag.
#[derive(Args, Clone, Copy, Default)]
pub(crate) struct RewindArgs {
    /// View a versioned bucket at an earlier time: a duration such as 7d, or a UTC time such as
    /// 2027.01.31T12:00.
    #[arg(long, value_name = "TIME", value_parser = |text: &str| parse_rewind(text, now()))]
    rewind: Option<Timestamp>,
}

impl RewindArgs {
    pub(crate) fn list_mode(self) -> ListMode {
        self.rewind.map_or(ListMode::Objects, ListMode::ObjectsAt)
    }
}

/// Parses a duration before `now`, or a date. Also accepts the forms in the `mc` manual:
/// `1d2hh3mm4ss` and dates with dots.
///
/// A time as `ls` prints it includes its whole second, and so the version that it was printed for.
fn parse_rewind(text: &str, now: Timestamp) -> Result<Timestamp, &'static str> {
    if let Some(start) = parse_printed_time(text) {
        let end = Timestamp::from_millis(start.as_millis() + 999);
        return Ok(end.min(now.max(start)));
    }
    let normalized = text
        .replace("hh", "h")
        .replace("mm", "m")
        .replace("ss", "s");
    if let Some(ago) = types::parse_duration(&normalized) {
        let ago = u64::try_from(ago.as_millis()).unwrap_or(u64::MAX);
        return Ok(Timestamp::from_millis(now.as_millis().saturating_sub(ago)));
    }
    parse_time(text).ok_or("expected a duration or date such as 7d, 1h30m or 2027.01.31T12:00")
}

/// Parses a date with dashes or dots, and an optional time.
fn parse_time(text: &str) -> Option<Timestamp> {
    let (day, time) = text.split_at(text.find('T').unwrap_or(text.len()));
    parse_date(&(day.replace('.', "-") + time)).ok()
}

/// Parses a duration such as `1d2h3m4s`.
pub(crate) fn parse_duration(text: &str) -> Result<Duration, String> {
    types::parse_duration(text)
        .ok_or_else(|| "expected a duration such as 30d, 12h or 1h30m".to_owned())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use clap::CommandFactory;

    use super::*;

    /// clap only checks this with debug assertions, which our build profile disables.
    fn assert_unique_arg_names(subcommand: &clap::Command) {
        let mut names = BTreeSet::new();
        for argument in subcommand.get_arguments() {
            let aliases = argument.get_all_aliases().unwrap_or_default();
            let longs = argument.get_long().into_iter().chain(aliases);
            let short = argument.get_short().map(|short| format!("-{short}"));
            let flags = longs.map(|long| format!("--{long}")).chain(short);
            for name in flags.chain([argument.get_id().to_string()]) {
                assert!(names.insert(name.clone()), "{name} of {subcommand}");
            }
        }
        subcommand
            .get_subcommands()
            .for_each(assert_unique_arg_names);
    }

    #[test]
    fn argument_names_are_unique_within_each_command() {
        let mut cli = Cli::command();
        cli.build();
        assert_unique_arg_names(&cli);
    }

    #[test]
    fn durations_require_units() {
        for bad in ["", "5", "d", "1x", "1h5", "-1d", "99999999999999999999d"] {
            assert!(parse_duration(bad).is_err(), "{bad}");
        }
        for (text, seconds) in [("1d2h3m4s", 93_784), ("168h", 604_800), ("0s", 0)] {
            assert_eq!(parse_duration(text), Ok(Duration::from_secs(seconds)));
        }
    }

    #[test]
    fn rewind_accepts_duration_or_date() {
        let now = Timestamp::from_millis(100_000_000);
        assert!(parse_rewind("yesterday", now).is_err());
        for (text, millis) in [
            ("1d2hh3mm4ss", 6_216_000),
            ("30d", 0),
            ("1970.01.02", 86_400_000),
            ("1970-01-01 00:00:05 UTC", 5_999),
            ("1970-01-02 03:46:40 UTC", 100_000_000),
            ("1970-01-01T00:00:05Z", 5_000),
            ("1970.01.01T00:01", 60_000),
            ("1970-01-01T01:00:00.5+01:00", 500),
        ] {
            assert_eq!(
                parse_rewind(text, now),
                Ok(Timestamp::from_millis(millis)),
                "{text}"
            );
        }
    }

    #[test]
    fn age_filter_is_relative_to_now() {
        let age = AgeFilter {
            older_than: Some(AgeLimit::Age(Duration::from_secs(10))),
            newer_than: Some(Duration::from_secs(20)),
        };
        let at = |seconds: u64| Timestamp::from_millis(seconds * 1000);
        let matching: Vec<u64> = (0..=30)
            .filter(|seconds_ago| age.matches(at(100 - seconds_ago), at(100)))
            .collect();
        assert_eq!((matching.first(), matching.last()), (Some(&10), Some(&19)));
    }
}
