//! `tag`: manages bucket and object tags.

use clap::{Args, Subcommand};
use http::Method;
use s3_types::tagging;
use serde_json::{Map, Value, json};

use crate::commands::VersionArgs;
use crate::error::Error;
use crate::list::{Depth, ListMode};
use crate::location::{Location, RemotePath};
use crate::session::{Resource, Session};
use crate::tags;

/// Subcommands of `tag`.
#[derive(Subcommand)]
pub(crate) enum TagCommand {
    /// Set tags, replacing all existing ones.
    Set {
        #[command(flatten)]
        args: TagTargetArgs,
        /// Tags, such as `project=x&year=2026`.
        tags: String,
    },
    /// List tags.
    #[command(visible_alias = "ls")]
    List(TagTargetArgs),
    /// Remove all tags.
    #[command(visible_alias = "rm")]
    Remove(TagTargetArgs),
}

/// Selects the bucket or objects to operate on.
#[derive(Args)]
pub(crate) struct TagTargetArgs {
    /// Apply to all objects in a folder or bucket, instead of the bucket itself.
    #[arg(short, long)]
    recursive: bool,
    /// With --recursive, skip objects in subfolders.
    #[arg(long, requires = "recursive")]
    exclude_folders: bool,
    /// Apply to this object version.
    #[arg(long, alias = "vid", value_name = "ID", conflicts_with_all = ["recursive", "versions", "rewind"])]
    version_id: Option<String>,
    #[command(flatten)]
    history: VersionArgs,
    /// ALIAS/BUCKET, or ALIAS/BUCKET/KEY.
    #[arg(value_name = "PATH")]
    path: String,
}

impl TagCommand {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        let (Self::Set { args, .. } | Self::List(args) | Self::Remove(args)) = &self;
        let (_, target) = session.resolve_bucket(&args.path)?;
        let mode = args.history.list_mode();
        if !args.recursive && mode == ListMode::Objects {
            return self
                .apply(session, &target, args.version_id.as_deref())
                .await;
        }
        if let Self::Set { tags, .. } = &self {
            // Validate the tags once, before touching any object.
            tags::parse(tags, s3_types::TagTarget::Object)?;
        }
        let depth = match args.exclude_folders {
            true => Depth::Shallow,
            false => Depth::Recursive,
        };
        let (location, mut failed) = (Location::Remote(target), 0);
        for resource in session.stat_versions(&location, None, mode).await? {
            match resource {
                Resource::Folder if args.recursive => {
                    let mut list = session.list_with_mode(&location, mode, depth)?;
                    while let Some(entry) = list.next().await? {
                        self.apply_or_report(
                            session,
                            session.resolve_entry(&location, entry)?,
                            &mut failed,
                        )
                        .await?;
                    }
                }
                Resource::Folder => {
                    return Err(Error::Usage(format!(
                        "`{location}` is a folder: add --recursive to include its contents"
                    )));
                }
                resource => self.apply_or_report(session, resource, &mut failed).await?,
            }
        }
        match failed {
            0 => Ok(()),
            failed => Err(Error::PartialFailure(failed)),
        }
    }

    /// Applies the command to one entry of a bulk operation. API errors are printed and counted
    /// rather than returned. Skips folders and delete markers, which have no tags.
    async fn apply_or_report(
        &self,
        session: &Session,
        resource: Resource,
        failed: &mut usize,
    ) -> Result<(), Error> {
        let object = match resource {
            Resource::Object(object) if !object.entry.is_delete_marker() => object,
            _ => return Ok(()),
        };
        match self
            .apply(session, &object.remote, object.version.as_deref())
            .await
        {
            Err(error @ Error::Api(_)) => {
                session.output.print_error(&session.program, &error);
                *failed += 1;
                Ok(())
            }
            result => result,
        }
    }

    async fn apply(
        &self,
        session: &Session,
        target: &RemotePath,
        version: Option<&str>,
    ) -> Result<(), Error> {
        let client = session.client(&target.alias)?;
        let name = match version {
            Some(version) => format!("{target} ({version})"),
            None => target.to_string(),
        };
        let url = session.url(&Location::Remote(target.clone()))?;
        let url = if target.key.is_empty() {
            url.trim_end_matches('/')
        } else {
            &url
        };
        let line = match self {
            Self::Set { tags, .. } => {
                let tags = tags::parse(tags, tags::resource_kind(target))?;
                // AWS requires a checksum of this request body.
                let request = tags::request(Method::PUT, target, version).body(tagging(&tags));
                client.send(&request.with_content_md5()).await?;
                format!("Tags set for {name}.")
            }
            Self::Remove(_) => {
                client
                    .send(&tags::request(Method::DELETE, target, version))
                    .await?;
                format!("Tags removed for {name}.")
            }
            Self::List(_) => {
                let tags = tags::read(&client, target, version).await?;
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
                return session.output.print(record, lines.join("\n"));
            }
        };
        session.output.print(
            json!({ "name": url, "versionID": version.unwrap_or_default() }),
            line,
        )
    }
}
