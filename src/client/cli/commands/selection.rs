//! Selects the object versions that `tag`, `retention` and `legalhold` operate on.

use clap::Args;
use http::Method;
use s3_client::ApiRequest;

use crate::commands::VersionArgs;
use crate::error::Error;
use crate::list::{Depth, ListMode};
use crate::location::{Location, RemotePath};
use crate::session::{Resource, Session};

/// Flags that select one version, or many.
#[derive(Args)]
pub(crate) struct SelectionArgs {
    /// Apply to all objects in a folder or bucket.
    #[arg(short, long)]
    recursive: bool,
    /// Apply to this object version.
    #[arg(long, alias = "vid", value_name = "ID", conflicts_with_all = ["recursive", "versions", "rewind"])]
    version_id: Option<String>,
    #[command(flatten)]
    history: VersionArgs,
}

/// A selected bucket, object or object version.
pub(crate) struct Selected {
    pub(crate) path: RemotePath,
    pub(crate) version: Option<String>,
}

impl Selected {
    /// Builds a request for a subresource, such as `retention`.
    pub(crate) fn request(&self, method: Method, subresource: &str) -> ApiRequest {
        let request = ApiRequest::new(method, &self.path.bucket, &self.path.key);
        let request = request.query(subresource, "");
        match &self.version {
            Some(version) => request.query("versionId", version),
            None => request,
        }
    }

    /// Returns the version ID, or an empty string for the current version.
    pub(crate) fn version_id(&self) -> &str {
        self.version.as_deref().unwrap_or_default()
    }

    /// Formats `name` with the version ID, for a confirmation.
    pub(crate) fn quote(&self, name: &str) -> String {
        match &self.version {
            Some(version) => format!("`{name}` (version-id={version})"),
            None => format!("`{name}`"),
        }
    }

    /// Formats `name` after the version ID, for a line of a listing.
    pub(crate) fn columns(&self, name: &str) -> String {
        match &self.version {
            Some(version) => format!("{version}  {name}"),
            None => name.to_owned(),
        }
    }
}

impl SelectionArgs {
    /// Returns whether the flags can select more than one version.
    pub(crate) fn is_bulk(&self) -> bool {
        self.recursive || self.history.list_mode() != ListMode::Objects
    }

    /// Calls `apply` for each selected version, or once for the bucket if `target` names nothing
    /// else. A bulk operation skips delete markers, and continues after an API error.
    pub(crate) async fn for_each(
        &self,
        session: &Session,
        target: RemotePath,
        depth: Depth,
        apply: impl AsyncFn(&Selected) -> Result<(), Error>,
    ) -> Result<(), Error> {
        if !self.is_bulk() {
            let path = target;
            let version = self.version_id.clone();
            return apply(&Selected { path, version }).await;
        }
        let location = Location::Remote(target);
        let mode = self.history.list_mode();
        let mut failed = 0;
        let mut visit = async |resource| {
            let selected = match resource {
                Resource::Object(object) if !object.entry.is_delete_marker() => Selected {
                    path: object.remote,
                    version: object.version,
                },
                _ => return Ok(()),
            };
            match apply(&selected).await {
                Err(error @ Error::Client(s3_client::Error::Api(_))) => {
                    session.output.print_error(&session.program, &error);
                    failed += 1;
                    Ok(())
                }
                result => result,
            }
        };
        for resource in session.stat_versions(&location, None, mode).await? {
            match resource {
                Resource::Folder if self.recursive => {
                    let mut list = session.list_with_mode(&location, mode, depth)?;
                    while let Some(entry) = list.next().await? {
                        visit(session.resolve_entry(&location, entry)?).await?;
                    }
                }
                Resource::Folder => return Err(folder_error(&location)),
                resource => visit(resource).await?,
            }
        }
        match failed {
            0 => Ok(()),
            failed => Err(Error::PartialFailure(failed)),
        }
    }

    /// Like [`Self::for_each`], for a command that does not apply to buckets.
    pub(crate) async fn for_each_object(
        &self,
        session: &Session,
        target: RemotePath,
        apply: impl AsyncFn(&Selected) -> Result<(), Error>,
    ) -> Result<(), Error> {
        if target.key.is_empty() && !self.recursive {
            return Err(folder_error(&Location::Remote(target)));
        }
        self.for_each(session, target, Depth::Recursive, apply)
            .await
    }
}

fn folder_error(location: &Location) -> Error {
    Error::Usage(format!(
        "`{location}` is a folder: add --recursive to include its contents"
    ))
}
