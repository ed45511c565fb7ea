//! The words of the client: those of MinIO's `mc`.

mod admin;
mod alias;
mod anonymous;
mod batch;
mod buckets;
mod cp;
mod encrypt;
mod find;
mod health;
mod idp;
mod ls;
mod mirror;
mod objects;
mod quota;
mod rm;
mod share;
mod support;
mod tag;
mod version;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use clap::{Args, CommandFactory, Parser, Subcommand};
use clap_complete::{Shell, generate};
use http::{HeaderName, HeaderValue};
use types::Timestamp;

use crate::commands::admin::keys::parse_date;
use crate::error::Error;
use crate::list::ListMode;
use crate::resolver::{self, HostOverride};
use crate::s3_client::now;
use crate::session::Session;
use crate::sse::SseRules;

/// From one look to the next of whatever watches.
const WATCH_INTERVAL: Duration = Duration::from_secs(2);

/// Work with buckets, objects and users of any server that speaks S3.
///
/// A server has an alias, which `alias set` gives it; what is on it is named ALIAS/BUCKET/KEY.
#[derive(Parser)]
#[command(name = "sarsen", version)]
pub(crate) struct Cli {
    #[command(subcommand)]
    pub(crate) command: Command,
    #[command(flatten)]
    pub(crate) global: GlobalArgs,
}

/// Flags that may stand anywhere.
#[derive(Args)]
pub(crate) struct GlobalArgs {
    /// Where config.json is, which names the servers. Without it, ~/.mc.
    #[arg(
        short = 'C',
        long,
        alias = "config-folder",
        global = true,
        value_name = "DIR"
    )]
    pub(crate) config_dir: Option<PathBuf>,
    /// Print lines of JSON.
    #[arg(long, global = true)]
    pub(crate) json: bool,
    /// Show no progress.
    #[arg(short, long, global = true)]
    pub(crate) quiet: bool,
    /// Print without colors.
    #[arg(long, global = true)]
    pub(crate) no_color: bool,
    /// Believe every server that it is the right one, whatever its certificate says.
    #[arg(long, global = true)]
    pub(crate) insecure: bool,
    /// Tell each request on the standard error.
    #[arg(long, global = true)]
    pub(crate) debug: bool,
    /// Send no more in a second, such as 5MiB.
    #[arg(long, global = true, value_name = "SIZE", value_parser = find::parse_size)]
    pub(crate) limit_upload: Option<u64>,
    /// Fetch no more in a second.
    #[arg(long, global = true, value_name = "SIZE", value_parser = find::parse_size)]
    pub(crate) limit_download: Option<u64>,
    /// Find a host at this address.
    #[arg(long, global = true, value_name = "HOST[:PORT]=IP", value_parser = resolver::parse_override)]
    pub(crate) resolve: Vec<HostOverride>,
    /// Send this header with every request.
    #[arg(short = 'H', long, global = true, value_name = "NAME:VALUE", value_parser = parse_header)]
    pub(crate) custom_header: Vec<(HeaderName, HeaderValue)>,
    /// There is no pager.
    #[arg(long = "disable-pager", alias = "dp", global = true, hide = true)]
    _disable_pager: bool,
}

fn parse_header(text: &str) -> Result<(HeaderName, HeaderValue), String> {
    let parse = || {
        let (name, value) = text.split_once(':')?;
        Some((name.trim().parse().ok()?, value.trim().parse().ok()?))
    };
    parse().ok_or_else(|| "it must be like NAME:VALUE".to_owned())
}

/// What is to be done.
#[derive(Subcommand)]
pub(crate) enum Command {
    /// Name servers, and the keys by which they are asked.
    #[command(subcommand)]
    Alias(alias::AliasCommand),
    /// What `alias` was called in old manuals.
    #[command(hide = true, subcommand)]
    Config(alias::LegacyConfigCommand),
    /// List buckets, objects, or files.
    #[command(visible_alias = "list")]
    Ls(ls::LsArgs),
    /// Make a bucket.
    Mb(buckets::MbArgs),
    /// Remove a bucket.
    Rb(buckets::RbArgs),
    /// Copy objects and files, from anywhere to anywhere.
    #[command(alias = "copy", visible_aliases = ["get", "put"])]
    Cp(cp::CpArgs),
    /// Move objects and files, from anywhere to anywhere.
    #[command(alias = "move")]
    Mv(cp::CpArgs),
    /// Make one folder, bucket or server like another one.
    Mirror(mirror::MirrorArgs),
    /// Say in what two folders differ.
    Diff(mirror::DiffArgs),
    /// Remove objects.
    #[command(alias = "remove")]
    Rm(rm::RmArgs),
    /// Print what objects hold.
    Cat(objects::CatArgs),
    /// Print the first lines of objects.
    Head(objects::HeadArgs),
    /// Make an object of what comes in by the standard input.
    Pipe(objects::PipeArgs),
    /// Say what is known of objects, buckets, or files.
    Stat(objects::StatArgs),
    /// Find objects and files by name, size or age.
    Find(find::FindArgs),
    /// Say how much is in folders.
    Du(find::DuArgs),
    /// Draw folders.
    Tree(find::TreeArgs),
    /// Make links for whoever has no keys.
    #[command(subcommand)]
    Share(share::ShareCommand),
    /// Set and list tags of buckets and objects.
    #[command(subcommand)]
    Tag(tag::TagCommand),
    /// Say what anybody may do with a bucket.
    #[command(alias = "policy")]
    Anonymous(anonymous::AnonymousArgs),
    /// Administrate users, groups, policies and access keys.
    #[command(subcommand)]
    Admin(admin::AdminCommand),
    /// Let in users whom somebody else knows, and administrate them.
    #[command(subcommand)]
    Idp(idp::IdpCommand),
    /// Measure how fast a server is, and see what holds clients up.
    Support(support::SupportArgs),
    /// Keep versions of the objects of a bucket.
    #[command(subcommand)]
    Version(version::VersionCommand),
    /// Encrypt the objects of a bucket.
    #[command(subcommand)]
    Encrypt(encrypt::EncryptCommand),
    /// Have a deployment give many objects another key.
    #[command(subcommand)]
    Batch(batch::BatchCommand),
    /// Limit how much a bucket may hold.
    #[command(subcommand)]
    Quota(quota::QuotaCommand),
    /// Wait until a server takes reads and writes.
    Ready(health::ReadyArgs),
    /// Say how long a server takes to answer.
    Ping(health::PingArgs),
    /// Print what a shell needs to complete these words: `source <(sarsen completion bash)`.
    Completion {
        /// The shell.
        shell: Shell,
    },
}

impl Command {
    /// Whether it changes one thing after the other, and must not end because nobody reads of that.
    pub(crate) fn ignores_broken_pipe(&self) -> bool {
        matches!(
            self,
            Self::Cp(_) | Self::Mv(_) | Self::Mirror(_) | Self::Rm(_) | Self::Mb(_) | Self::Rb(_)
        )
    }

    pub(crate) async fn run(self, mut session: Session) -> Result<(), Error> {
        match self {
            Self::Alias(subcommand)
            | Self::Config(alias::LegacyConfigCommand::Host(subcommand)) => {
                return subcommand.run(&mut session).await;
            }
            _ => {}
        }
        session.transport.sse = self.sse_rules()?;
        for prefix in session.transport.sse.prefixes() {
            // A mistyped alias would leave objects without their encryption.
            session.parse_remote(prefix)?;
            self.check_sse_prefix(prefix)?;
        }
        let session = Arc::new(session);
        match self {
            Self::Alias(_) | Self::Config(_) => Ok(()),
            Self::Ls(ls) => ls.run(&session).await,
            Self::Mb(mb) => mb.run(&session).await,
            Self::Rb(rb) => rb.run(&session).await,
            Self::Cp(cp) => cp.run(&session, false).await,
            Self::Mv(cp) => cp.run(&session, true).await,
            Self::Mirror(mirror) => mirror.run(&session).await,
            Self::Diff(diff) => diff.run(&session).await,
            Self::Rm(rm) => rm.run(&session).await,
            Self::Cat(cat) => cat.run(&session).await,
            Self::Head(head) => head.run(&session).await,
            Self::Pipe(pipe) => pipe.run(&session).await,
            Self::Stat(stat) => stat.run(&session).await,
            Self::Find(find) => find.run(&session).await,
            Self::Du(du) => du.run(&session).await,
            Self::Tree(tree) => tree.run(&session).await,
            Self::Share(subcommand) => subcommand.run(&session).await,
            Self::Tag(subcommand) => subcommand.run(&session).await,
            Self::Anonymous(anonymous) => anonymous.run(&session).await,
            Self::Admin(subcommand) => subcommand.run(&session).await,
            Self::Idp(subcommand) => subcommand.run(&session).await,
            Self::Support(support) => support.command.run(&session).await,
            Self::Version(subcommand) => subcommand.run(&session).await,
            Self::Encrypt(subcommand) => subcommand.run(&session).await,
            Self::Batch(subcommand) => subcommand.run(&session).await,
            Self::Quota(subcommand) => subcommand.run(&session).await,
            Self::Ready(ready) => ready.run(&session).await,
            Self::Ping(ping) => ping.run(&session).await,
            Self::Completion { shell } => {
                let mut script = Vec::new();
                generate(
                    shell,
                    &mut Cli::command(),
                    session.program.as_str(),
                    &mut script,
                );
                session.output.print_line(String::from_utf8_lossy(&script))
            }
        }
    }

    /// Fails if nothing that is copied can begin so. Who only reads is told by the server if a key is missing.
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
        // What follows may be a key.
        let redacted = prefix.split('=').next().unwrap_or_default();
        Err(Error::Usage(format!(
            "`{redacted}` of an --enc flag fits neither source nor target: correct it, or leave it out"
        )))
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

/// Which by their age.
#[derive(Args, Clone, Copy)]
pub(crate) struct AgeFilter {
    /// Only what is older, such as 7d or 1h30m.
    #[arg(long, value_name = "AGE", value_parser = parse_duration)]
    older_than: Option<Duration>,
    /// Only what is newer, such as 7d or 1h30m.
    #[arg(long, value_name = "AGE", value_parser = parse_duration)]
    newer_than: Option<Duration>,
}

impl AgeFilter {
    pub(crate) fn matches(self, modified: Timestamp, now: Timestamp) -> bool {
        let age = Duration::from_millis(now.as_millis().saturating_sub(modified.as_millis()));
        self.older_than.is_none_or(|limit| age >= limit)
            && self.newer_than.is_none_or(|limit| age < limit)
    }
}

/// Which versions of each key.
#[derive(Args, Clone, Copy, Default)]
pub(crate) struct VersionArgs {
    /// All versions, and not only the current one.
    #[arg(long)]
    versions: bool,
    #[command(flatten)]
    when: RewindArgs,
}

impl VersionArgs {
    pub(crate) fn list_mode(self) -> ListMode {
        match self.versions {
            true => self
                .when
                .rewind
                .map_or(ListMode::Versions, ListMode::VersionsUntil),
            false => self.when.list_mode(),
        }
    }
}

/// Now, or earlier.
#[derive(Args, Clone, Copy, Default)]
pub(crate) struct RewindArgs {
    /// As a bucket with versions was then: so long ago, such as 7d, or at a time of UTC, such as 2027.01.31T12:00.
    #[arg(long, value_name = "TIME", value_parser = |text: &str| parse_rewind(text, now()))]
    rewind: Option<Timestamp>,
}

impl RewindArgs {
    pub(crate) fn list_mode(self) -> ListMode {
        self.rewind.map_or(ListMode::Objects, ListMode::ObjectsAt)
    }
}

/// Reads how long ago, or a date. The manual of `mc` writes `1d2hh3mm4ss`, and dates with dots.
fn parse_rewind(text: &str, now: Timestamp) -> Result<Timestamp, &'static str> {
    let normalized = text
        .replace("hh", "h")
        .replace("mm", "m")
        .replace("ss", "s");
    if let Some(ago) = types::parse_duration(&normalized) {
        let ago = u64::try_from(ago.as_millis()).unwrap_or(u64::MAX);
        return Ok(Timestamp::from_millis(now.as_millis().saturating_sub(ago)));
    }
    let (day, time) = text.split_at(text.find('T').unwrap_or(text.len()));
    parse_date(&(day.replace('.', "-") + time))
        .map_err(|_| "it must be like 7d, 1h30m or 2027.01.31T12:00")
}

/// Reads `1d2h3m4s`.
pub(crate) fn parse_duration(text: &str) -> Result<Duration, String> {
    types::parse_duration(text).ok_or_else(|| "it must be like 30d, 12h or 1h30m".to_owned())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// clap looks at this itself only with debug assertions, which our profile has not.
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
            older_than: Some(Duration::from_secs(10)),
            newer_than: Some(Duration::from_secs(20)),
        };
        let at = |seconds: u64| Timestamp::from_millis(seconds * 1000);
        let matching: Vec<u64> = (0..=30)
            .filter(|seconds_ago| age.matches(at(100 - seconds_ago), at(100)))
            .collect();
        assert_eq!((matching.first(), matching.last()), (Some(&10), Some(&19)));
    }
}
