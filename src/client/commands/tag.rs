//! `tag`: what people say of buckets and objects.

use clap::{Args, Subcommand};
use http::Method;
use s3wire::tagging;
use serde_json::{Map, Value, json};

use crate::commands::History;
use crate::error::Error;
use crate::list::{Depth, Of};
use crate::place::{Place, Remote};
use crate::session::{Session, Thing};
use crate::tags;

/// What is done about tags.
#[derive(Subcommand)]
pub(crate) enum Word {
    /// Set tags, instead of those that there are.
    Set {
        #[command(flatten)]
        of: Tagged,
        /// `project=x&year=2026`.
        tags: String,
    },
    /// List tags.
    #[command(visible_alias = "ls")]
    List(Tagged),
    /// Remove all tags.
    #[command(visible_alias = "rm")]
    Remove(Tagged),
}

/// Of what.
#[derive(Args)]
pub(crate) struct Tagged {
    /// Of all objects in a folder or bucket, and not of the bucket.
    #[arg(short, long)]
    recursive: bool,
    /// But not of those in its folders.
    #[arg(long, requires = "recursive")]
    exclude_folders: bool,
    /// Of this version.
    #[arg(long, alias = "vid", value_name = "ID", conflicts_with_all = ["recursive", "versions", "rewind"])]
    version_id: Option<String>,
    #[command(flatten)]
    history: History,
    /// ALIAS/BUCKET, or ALIAS/BUCKET/KEY.
    #[arg(value_name = "PATH")]
    path: String,
}

impl Word {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        let (Self::Set { of, .. } | Self::List(of) | Self::Remove(of)) = &self;
        let (_, at) = session.in_bucket(&of.path)?;
        let which = of.history.of();
        if !of.recursive && which == Of::Objects {
            return self.apply(session, &at, of.version_id.as_deref()).await;
        }
        if let Self::Set { tags, .. } = &self {
            // What is wrong with them is said once, and not for each object.
            tags::parse(tags, s3wire::Tagged::Object)?;
        }
        let depth = match of.exclude_folders {
            true => Depth::Folder,
            false => Depth::Everything,
        };
        let (place, mut failed) = (Place::Remote(at), 0);
        for thing in session.look_for(&place, None, which).await? {
            match thing {
                Thing::Folder if of.recursive => {
                    let mut list = session.list_of(&place, which, depth)?;
                    while let Some(found) = list.next().await? {
                        self.one_of_many(session, session.listed(&place, found)?, &mut failed)
                            .await?;
                    }
                }
                Thing::Folder => {
                    return Err(Error::Usage(format!(
                        "`{place}` is a folder: add --recursive for what is in it"
                    )));
                }
                thing => self.one_of_many(session, thing, &mut failed).await?,
            }
        }
        match failed {
            0 => Ok(()),
            failed => Err(Error::Incomplete(failed)),
        }
    }

    /// A refusal is told, and stops no other one. Folders and the marks of deletions have no tags.
    async fn one_of_many(
        &self,
        session: &Session,
        thing: Thing,
        failed: &mut usize,
    ) -> Result<(), Error> {
        let object = match thing {
            Thing::Object(object) if !object.found.is_marker() => object,
            _ => return Ok(()),
        };
        match self
            .apply(session, &object.remote, object.version.as_deref())
            .await
        {
            Err(error @ Error::Refused(_)) => {
                session.say.failure(&session.program, &error);
                *failed += 1;
                Ok(())
            }
            done => done,
        }
    }

    async fn apply(
        &self,
        session: &Session,
        at: &Remote,
        version: Option<&str>,
    ) -> Result<(), Error> {
        let server = session.server(&at.alias)?;
        let name = match version {
            Some(version) => format!("{at} ({version})"),
            None => at.to_string(),
        };
        let url = session.url(&Place::Remote(at.clone()))?;
        let url = if at.key.is_empty() {
            url.trim_end_matches('/')
        } else {
            &url
        };
        let line = match self {
            Self::Set { tags, .. } => {
                let tags = tags::parse(tags, tags::kind(at))?;
                // AWS wants a sum of some documents.
                let ask = tags::ask(Method::PUT, at, version).body(tagging(&tags));
                server.ask(&ask.summed()).await?;
                format!("Tags set for {name}.")
            }
            Self::Remove(_) => {
                server.ask(&tags::ask(Method::DELETE, at, version)).await?;
                format!("Tags removed for {name}.")
            }
            Self::List(_) => {
                let tags = tags::read(&server, at, version).await?;
                let set: Map<String, Value> = tags
                    .pairs()
                    .iter()
                    .map(|(name, value)| (name.clone(), value.as_str().into()))
                    .collect();
                let mut lines = vec![format!("Name : {name}")];
                lines.extend(
                    tags.pairs()
                        .iter()
                        .map(|(name, value)| format!("{name} : {value}")),
                );
                let record =
                    json!({ "url": url, "tagset": set, "versionID": version.unwrap_or_default() });
                return session.say.tell(record, lines.join("\n"));
            }
        };
        session.say.tell(
            json!({ "name": url, "versionID": version.unwrap_or_default() }),
            line,
        )
    }
}
