//! `share`: links for whoever has no keys.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, Subcommand};
use http::Method;
use s3wire::{iso8601, parse_iso8601};
use serde_json::{Map, Value, json};

use crate::admin::field;
use crate::ask::Ask;
use crate::commands::duration;
use crate::config::write_private;
use crate::error::Error;
use crate::form::{Form, Keys};
use crate::list::Depth;
use crate::place::{Place, Remote};
use crate::server::now;
use crate::session::Session;

/// For how long a link may be good.
pub(super) const LIFETIME_MAX: Duration = Duration::from_secs(604_800);

/// What a link is for.
#[derive(Subcommand)]
pub(crate) enum Word {
    /// To fetch an object.
    Download {
        #[command(flatten)]
        shared: Shared,
        /// One for each object of a folder.
        #[arg(short, long)]
        recursive: bool,
        /// Of this version.
        #[arg(long, alias = "vid", value_name = "ID", conflicts_with = "recursive")]
        version_id: Option<String>,
    },
    /// To make an object.
    Upload {
        #[command(flatten)]
        shared: Shared,
        /// Any object whose key begins so.
        #[arg(short, long)]
        recursive: bool,
        /// Only of this type.
        #[arg(short = 'T', long, value_name = "TYPE")]
        content_type: Option<String>,
    },
    /// List the links that were made here and are still good.
    #[command(visible_alias = "ls")]
    List {
        /// Which.
        #[arg(value_parser = ["download", "upload"])]
        kind: String,
    },
}

/// What, and for how long.
#[derive(Args)]
pub(crate) struct Shared {
    /// For how long, up to 7d.
    #[arg(short = 'E', long, value_name = "TIME", value_parser = lifetime, default_value = "168h")]
    expire: Duration,
    /// ALIAS/BUCKET/KEY.
    #[arg(value_name = "PATH", required = true)]
    paths: Vec<String>,
}

impl Word {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        let (kind, links) = match self {
            Self::Download {
                shared,
                recursive,
                version_id,
            } => {
                let mut objects = shared.places(session)?;
                if recursive {
                    objects = below(session, &objects).await?;
                }
                (
                    "download",
                    shared
                        .links(session, &objects, version_id.as_deref())
                        .await?,
                )
            }
            Self::Upload {
                shared,
                recursive,
                content_type,
            } => {
                let keys = if recursive {
                    Keys::Beginning
                } else {
                    Keys::One
                };
                (
                    "upload",
                    shared.forms(session, keys, content_type.as_deref()).await?,
                )
            }
            Self::List { kind } => return list(session, &kind),
        };
        // The links are good even where nothing can be kept.
        let _ = remember(&file(session, kind), links);
        Ok(())
    }
}

/// A link by which an object is fetched.
pub(super) async fn link(
    session: &Session,
    at: &Remote,
    version: Option<&str>,
    lifetime: Duration,
) -> Result<String, Error> {
    let mut ask = Ask::new(Method::GET, &at.bucket, &at.key);
    if let Some(version) = version {
        ask = ask.query("versionId", version);
    }
    session.server(&at.alias)?.link(&ask, lifetime).await
}

/// Links, each with what is remembered of it.
type Links = Map<String, Value>;

impl Shared {
    fn places(&self, session: &Session) -> Result<Vec<Remote>, Error> {
        self.paths
            .iter()
            .map(|path| Ok(session.in_bucket(path)?.1))
            .collect()
    }

    async fn links(
        &self,
        session: &Session,
        objects: &[Remote],
        version: Option<&str>,
    ) -> Result<Links, Error> {
        let mut links = Links::new();
        for at in objects {
            must_be_object(at)?;
            let link = link(session, at, version, self.expire).await?;
            let about = self.told(session, at, &link, ("versionID", version))?;
            links.insert(link, about);
        }
        Ok(links)
    }

    async fn forms(
        &self,
        session: &Session,
        keys: Keys,
        content_type: Option<&str>,
    ) -> Result<Links, Error> {
        let mut links = Links::new();
        for at in &self.places(session)? {
            if matches!(keys, Keys::One) {
                must_be_object(at)?;
            }
            let form = Form {
                at,
                keys,
                content_type,
                lifetime: self.expire,
            };
            let alias = session.config.alias(&at.alias).unwrap_or_default();
            let command = form.command(&*session.server(&at.alias)?, &alias).await?;
            let about = self.told(session, at, &command, ("contentType", content_type))?;
            links.insert(command, about);
        }
        Ok(links)
    }

    /// Tells a new link, and returns what is remembered of it, with one more field.
    fn told(
        &self,
        session: &Session,
        at: &Remote,
        link: &str,
        (name, value): (&str, Option<&str>),
    ) -> Result<Value, Error> {
        let url = session.server(&at.alias)?.url_of(&at.bucket, &at.key);
        let about = json!({ "share": url, name: value.unwrap_or_default(), "date": iso8601(now()), "expiry": self.expire.as_nanos() });
        tell(session, link, &about, self.expire)?;
        Ok(about)
    }
}

fn lifetime(text: &str) -> Result<Duration, String> {
    let good = Some(duration(text)?).filter(|time| !time.is_zero() && *time <= LIFETIME_MAX);
    good.ok_or_else(|| "a link is good for up to 7d".to_owned())
}

fn must_be_object(at: &Remote) -> Result<(), Error> {
    match at.key.is_empty() || at.key.ends_with('/') {
        true => Err(Error::Usage(format!(
            "`{at}` names no object: add --recursive for those of a folder"
        ))),
        false => Ok(()),
    }
}

async fn below(session: &Session, folders: &[Remote]) -> Result<Vec<Remote>, Error> {
    let mut objects = Vec::new();
    for folder in folders {
        let mut list = session.list(&Place::Remote(folder.clone()), Depth::Everything)?;
        while let Some(found) = list.next().await? {
            objects.push(folder.join(&found.name));
        }
    }
    Ok(objects)
}

fn list(session: &Session, kind: &str) -> Result<(), Error> {
    let links = remembered(&file(session, kind));
    links
        .iter()
        .try_for_each(|(link, about)| tell(session, link, about, left(about)))
}

fn tell(session: &Session, share: &str, about: &Value, lifetime: Duration) -> Result<(), Error> {
    let url = field(about, "share");
    let seconds = lifetime.as_secs();
    let (days, hours, minutes) = (seconds / 86_400, seconds / 3600 % 24, seconds / 60 % 60);
    let record = json!({ "url": url, "share": share, "contentType": field(about, "contentType"), "timeLeft": u64::try_from(lifetime.as_nanos()).unwrap_or(u64::MAX) });
    let line = format!(
        "URL: {url}\nExpire: {days} days {hours} hours {minutes} minutes {} seconds\nShare: {share}\n",
        seconds % 60
    );
    session.say.tell(record, line)
}

/// Where `mc` remembers links.
fn file(session: &Session, kind: &str) -> PathBuf {
    session
        .config
        .directory()
        .join(format!("share/{kind}s.json"))
}

/// The links that are still good.
fn remembered(file: &Path) -> Links {
    let known: Value =
        serde_json::from_slice(&fs::read(file).unwrap_or_default()).unwrap_or_default();
    let mut links = known["shares"].as_object().cloned().unwrap_or_default();
    links.retain(|_, about| !left(about).is_zero());
    links
}

fn remember(file: &Path, mut links: Links) -> Result<(), Error> {
    links.extend(remembered(file));
    fs::create_dir_all(file.with_file_name("")).map_err(Error::file(file))?;
    let known = json!({ "version": "1", "shares": links });
    write_private(file, known.to_string().as_bytes())
}

fn left(about: &Value) -> Duration {
    let made = parse_iso8601(field(about, "date")).unwrap_or_default();
    let age = Duration::from_millis(now().as_millis().saturating_sub(made.as_millis()));
    Duration::from_nanos(about["expiry"].as_u64().unwrap_or(0)).saturating_sub(age)
}
