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

use crate::ciphers::Ciphers;
use crate::commands::admin::keys::date;
use crate::error::Error;
use crate::list::Of;
use crate::resolver::{self, Pin};
use crate::server::now;
use crate::session::Session;

/// From one look to the next of whatever watches.
const WATCH_EVERY: Duration = Duration::from_secs(2);

/// Work with buckets, objects and users of any server that speaks S3.
///
/// A server has an alias, which `alias set` gives it; what is on it is named ALIAS/BUCKET/KEY.
#[derive(Parser)]
#[command(name = "sarsen", version)]
pub(crate) struct Line {
    #[command(subcommand)]
    pub(crate) command: Command,
    #[command(flatten)]
    pub(crate) common: Common,
}

/// Flags that may stand anywhere.
#[derive(Args)]
pub(crate) struct Common {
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
    #[arg(long, global = true, value_name = "SIZE", value_parser = find::bytes)]
    pub(crate) limit_upload: Option<u64>,
    /// Fetch no more in a second.
    #[arg(long, global = true, value_name = "SIZE", value_parser = find::bytes)]
    pub(crate) limit_download: Option<u64>,
    /// Find a host at this address.
    #[arg(long, global = true, value_name = "HOST[:PORT]=IP", value_parser = resolver::pin)]
    pub(crate) resolve: Vec<Pin>,
    /// Send this header with every request.
    #[arg(short = 'H', long, global = true, value_name = "NAME:VALUE", value_parser = header)]
    pub(crate) custom_header: Vec<(HeaderName, HeaderValue)>,
    /// There is no pager.
    #[arg(long = "disable-pager", alias = "dp", global = true, hide = true)]
    _disable_pager: bool,
}

fn header(text: &str) -> Result<(HeaderName, HeaderValue), String> {
    let read = || {
        let (name, value) = text.split_once(':')?;
        Some((name.trim().parse().ok()?, value.trim().parse().ok()?))
    };
    read().ok_or_else(|| "it must be like NAME:VALUE".to_owned())
}

/// What is to be done.
#[derive(Subcommand)]
pub(crate) enum Command {
    /// Name servers, and the keys by which they are asked.
    #[command(subcommand)]
    Alias(alias::Word),
    /// What `alias` was called in old manuals.
    #[command(hide = true, subcommand)]
    Config(alias::OldWord),
    /// List buckets, objects, or files.
    #[command(visible_alias = "list")]
    Ls(ls::Ls),
    /// Make a bucket.
    Mb(buckets::Mb),
    /// Remove a bucket.
    Rb(buckets::Rb),
    /// Copy objects and files, from anywhere to anywhere.
    #[command(alias = "copy", visible_aliases = ["get", "put"])]
    Cp(cp::Cp),
    /// Move objects and files, from anywhere to anywhere.
    #[command(alias = "move")]
    Mv(cp::Cp),
    /// Make one folder, bucket or server like another one.
    Mirror(mirror::Mirror),
    /// Say in what two folders differ.
    Diff(mirror::Diff),
    /// Remove objects.
    #[command(alias = "remove")]
    Rm(rm::Rm),
    /// Print what objects hold.
    Cat(objects::Cat),
    /// Print the first lines of objects.
    Head(objects::Head),
    /// Make an object of what comes in by the standard input.
    Pipe(objects::Pipe),
    /// Say what is known of objects, buckets, or files.
    Stat(objects::Stat),
    /// Find objects and files by name, size or age.
    Find(find::Find),
    /// Say how much is in folders.
    Du(find::Du),
    /// Draw folders.
    Tree(find::Tree),
    /// Make links for whoever has no keys.
    #[command(subcommand)]
    Share(share::Word),
    /// Set and list tags of buckets and objects.
    #[command(subcommand)]
    Tag(tag::Word),
    /// Say what anybody may do with a bucket.
    #[command(alias = "policy")]
    Anonymous(anonymous::Anonymous),
    /// Administrate users, groups, policies and access keys.
    #[command(subcommand)]
    Admin(admin::Word),
    /// Let in users whom somebody else knows, and administrate them.
    #[command(subcommand)]
    Idp(idp::Word),
    /// Measure how fast a server is, and see what holds clients up.
    Support(support::Support),
    /// Keep versions of the objects of a bucket.
    #[command(subcommand)]
    Version(version::Word),
    /// Encrypt the objects of a bucket.
    #[command(subcommand)]
    Encrypt(encrypt::Word),
    /// Have a deployment give many objects another key.
    #[command(subcommand)]
    Batch(batch::Word),
    /// Limit how much a bucket may hold.
    #[command(subcommand)]
    Quota(quota::Word),
    /// Wait until a server takes reads and writes.
    Ready(health::Ready),
    /// Say how long a server takes to answer.
    Ping(health::Ping),
    /// Print what a shell needs to complete these words: `source <(sarsen completion bash)`.
    Completion {
        /// The shell.
        shell: Shell,
    },
}

impl Command {
    /// Whether it changes one thing after the other, and must not end because nobody reads of that.
    pub(crate) fn works_through(&self) -> bool {
        matches!(
            self,
            Self::Cp(_) | Self::Mv(_) | Self::Mirror(_) | Self::Rm(_) | Self::Mb(_) | Self::Rb(_)
        )
    }

    pub(crate) async fn run(self, mut session: Session) -> Result<(), Error> {
        match self {
            Self::Alias(word) | Self::Config(alias::OldWord::Host(word)) => {
                return word.run(&mut session).await;
            }
            _ => {}
        }
        session.transit.ciphers = self.ciphers()?;
        for prefix in session.transit.ciphers.prefixes() {
            // A mistyped alias would leave objects without their encryption.
            session.remote(prefix)?;
            self.needs_path_for(prefix)?;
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
            Self::Share(word) => word.run(&session).await,
            Self::Tag(word) => word.run(&session).await,
            Self::Anonymous(anonymous) => anonymous.run(&session).await,
            Self::Admin(word) => word.run(&session).await,
            Self::Idp(word) => word.run(&session).await,
            Self::Support(support) => support.word.run(&session).await,
            Self::Version(word) => word.run(&session).await,
            Self::Encrypt(word) => word.run(&session).await,
            Self::Batch(word) => word.run(&session).await,
            Self::Quota(word) => word.run(&session).await,
            Self::Ready(ready) => ready.run(&session).await,
            Self::Ping(ping) => ping.run(&session).await,
            Self::Completion { shell } => {
                let mut script = Vec::new();
                generate(
                    shell,
                    &mut Line::command(),
                    session.program.as_str(),
                    &mut script,
                );
                session.say.line(String::from_utf8_lossy(&script))
            }
        }
    }

    /// Fails if nothing that is copied can begin so. Who only reads is told by the server if a key is missing.
    fn needs_path_for(&self, prefix: &str) -> Result<(), Error> {
        let fits = |path: &String| {
            let folder = format!("{}/", path.trim_end_matches('/'));
            path.starts_with(prefix) || prefix.starts_with(folder.as_str())
        };
        let is_used = match self {
            Self::Cp(cp) | Self::Mv(cp) => cp.paths.iter().any(fits),
            Self::Mirror(mirror) => fits(&mirror.source) || fits(&mirror.target),
            Self::Pipe(pipe) => pipe.path.starts_with(prefix),
            _ => true,
        };
        if is_used {
            return Ok(());
        }
        // What follows may be a key.
        let shown = prefix.split('=').next().unwrap_or_default();
        Err(Error::Usage(format!(
            "`{shown}` of an --enc flag fits neither source nor target: correct it, or leave it out"
        )))
    }

    fn ciphers(&self) -> Result<Ciphers, Error> {
        match self {
            Self::Cp(cp) | Self::Mv(cp) => cp.how.kept.sealing.ciphers(),
            Self::Mirror(mirror) => mirror.how.kept.sealing.ciphers(),
            Self::Pipe(pipe) => pipe.kept.sealing.ciphers(),
            Self::Cat(cat) => cat.opening.ciphers(),
            Self::Head(head) => head.opening.ciphers(),
            Self::Stat(stat) => stat.opening.ciphers(),
            _ => Ok(Ciphers::default()),
        }
    }
}

/// Which by their age.
#[derive(Args, Clone, Copy)]
pub(crate) struct Age {
    /// Only what is older, such as 7d or 1h30m.
    #[arg(long, value_name = "AGE", value_parser = duration)]
    older_than: Option<Duration>,
    /// Only what is newer, such as 7d or 1h30m.
    #[arg(long, value_name = "AGE", value_parser = duration)]
    newer_than: Option<Duration>,
}

impl Age {
    pub(crate) fn fits(self, modified: Timestamp, now: Timestamp) -> bool {
        let age = Duration::from_millis(now.as_millis().saturating_sub(modified.as_millis()));
        self.older_than.is_none_or(|than| age >= than)
            && self.newer_than.is_none_or(|than| age < than)
    }
}

/// Which versions of each key.
#[derive(Args, Clone, Copy, Default)]
pub(crate) struct History {
    /// All versions, and not only the current one.
    #[arg(long)]
    versions: bool,
    #[command(flatten)]
    when: When,
}

impl History {
    pub(crate) fn of(self) -> Of {
        match self.versions {
            true => self.when.rewind.map_or(Of::Versions, Of::VersionsUntil),
            false => self.when.of(),
        }
    }
}

/// Now, or earlier.
#[derive(Args, Clone, Copy, Default)]
pub(crate) struct When {
    /// As a bucket with versions was then: so long ago, such as 7d, or at a time of UTC, such as 2027.01.31T12:00.
    #[arg(long, value_name = "TIME", value_parser = |text: &str| moment(text, now()))]
    rewind: Option<Timestamp>,
}

impl When {
    pub(crate) fn of(self) -> Of {
        self.rewind.map_or(Of::Objects, Of::ObjectsAt)
    }
}

/// Reads how long ago, or a date. The manual of `mc` writes `1d2hh3mm4ss`, and dates with dots.
fn moment(text: &str, now: Timestamp) -> Result<Timestamp, &'static str> {
    let short = text
        .replace("hh", "h")
        .replace("mm", "m")
        .replace("ss", "s");
    if let Some(ago) = types::duration(&short) {
        let ago = u64::try_from(ago.as_millis()).unwrap_or(u64::MAX);
        return Ok(Timestamp::from_millis(now.as_millis().saturating_sub(ago)));
    }
    let (day, clock) = text.split_at(text.find('T').unwrap_or(text.len()));
    date(&(day.replace('.', "-") + clock))
        .map_err(|_| "it must be like 7d, 1h30m or 2027.01.31T12:00")
}

/// Reads `1d2h3m4s`.
pub(crate) fn duration(text: &str) -> Result<Duration, String> {
    types::duration(text).ok_or_else(|| "it must be like 30d, 12h or 1h30m".to_owned())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// clap looks at this itself only with debug assertions, which our profile has not.
    fn names_are_unique(word: &clap::Command) {
        let mut names = BTreeSet::new();
        for argument in word.get_arguments() {
            let aliases = argument.get_all_aliases().unwrap_or_default();
            let longs = argument.get_long().into_iter().chain(aliases);
            let short = argument.get_short().map(|short| format!("-{short}"));
            let flags = longs.map(|long| format!("--{long}")).chain(short);
            for name in flags.chain([argument.get_id().to_string()]) {
                assert!(names.insert(name.clone()), "{name} of {word}");
            }
        }
        word.get_subcommands().for_each(names_are_unique);
    }

    #[test]
    fn no_two_arguments_of_a_word_share_a_name() {
        let mut grammar = Line::command();
        grammar.build();
        names_are_unique(&grammar);
    }

    #[test]
    fn durations_have_units() {
        for bad in ["", "5", "d", "1x", "1h5", "-1d", "99999999999999999999d"] {
            assert!(duration(bad).is_err(), "{bad}");
        }
        for (text, seconds) in [("1d2h3m4s", 93_784), ("168h", 604_800), ("0s", 0)] {
            assert_eq!(duration(text), Ok(Duration::from_secs(seconds)));
        }
    }

    #[test]
    fn a_moment_is_a_while_ago_or_a_date() {
        let now = Timestamp::from_millis(100_000_000);
        assert!(moment("yesterday", now).is_err());
        for (text, millis) in [
            ("1d2hh3mm4ss", 6_216_000),
            ("30d", 0),
            ("1970.01.02", 86_400_000),
            ("1970.01.01T00:01", 60_000),
            ("1970-01-01T01:00:00.5+01:00", 500),
        ] {
            assert_eq!(
                moment(text, now),
                Ok(Timestamp::from_millis(millis)),
                "{text}"
            );
        }
    }

    #[test]
    fn ages_are_of_now() {
        let age = Age {
            older_than: Some(Duration::from_secs(10)),
            newer_than: Some(Duration::from_secs(20)),
        };
        let at = |seconds: u64| Timestamp::from_millis(seconds * 1000);
        let fits: Vec<u64> = (0..=30)
            .filter(|then| age.fits(at(100 - then), at(100)))
            .collect();
        assert_eq!((fits.first(), fits.last()), (Some(&10), Some(&19)));
    }
}
