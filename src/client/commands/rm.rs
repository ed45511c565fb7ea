//! `rm`: objects go.

use std::io::{BufRead, stdin};
use std::sync::Arc;

use clap::Args;
use http::Method;
use serde_json::json;
use types::Timestamp;

use crate::ask::Ask;
use crate::buckets;
use crate::commands::{Age, moment};
use crate::error::Error;
use crate::flow::Object;
use crate::list::{Depth, Found, Of, Pages};
use crate::place::{Place, Remote};
use crate::removal::{Removal, Removed};
use crate::server::{Server, now};
use crate::session::{Session, Thing};

/// Removes objects.
#[derive(Args)]
pub(crate) struct Rm {
    /// All that is in a folder or bucket. Needs --force.
    #[arg(short, long)]
    recursive: bool,
    /// Really remove many. What is not there is no failure then.
    #[arg(long)]
    force: bool,
    /// Also a whole server.
    #[arg(long)]
    dangerous: bool,
    /// All versions. Needs --force.
    #[arg(long)]
    versions: bool,
    /// Of these, only those that were made by then: so long ago, such as 7d, or at a time of UTC.
    #[arg(long, value_name = "TIME", requires = "versions", value_parser = |text: &str| moment(text, now()))]
    rewind: Option<Timestamp>,
    /// Only versions that are not the current one. Needs --force.
    #[arg(long)]
    non_current: bool,
    /// This version.
    #[arg(long, alias = "vid", value_name = "ID", conflicts_with_all = ["recursive", "versions", "non_current"])]
    version_id: Option<String>,
    /// Uploads that nobody has ended.
    #[arg(short = 'I', long, conflicts_with_all = ["versions", "non_current", "version_id"])]
    incomplete: bool,
    /// Only say what would be removed.
    #[arg(long, alias = "fake")]
    dry_run: bool,
    /// Also those that the lines of the standard input name.
    #[arg(long)]
    stdin: bool,
    #[command(flatten)]
    age: Age,
    /// ALIAS/BUCKET/KEY.
    #[arg(value_name = "PATH", required_unless_present = "stdin")]
    paths: Vec<String>,
}

impl Rm {
    pub(crate) async fn run(mut self, session: &Session) -> Result<(), Error> {
        let many = self.recursive || self.versions || self.non_current || self.stdin;
        if many && !self.force && !self.dry_run {
            let message =
                "this removes many objects: add --force to do it, or --dry-run to see which";
            return Err(Error::Usage(message.to_owned()));
        }
        if self.stdin {
            let lines: Result<Vec<String>, _> = stdin().lock().lines().collect();
            self.paths.extend(lines?);
        }
        let mut failed = 0;
        for path in &self.paths {
            let remote = session.remote(path)?;
            if let Err(error) = self.remove(session, &remote, &mut failed).await {
                session.say.failure(&session.program, &error);
                failed += 1;
            }
        }
        match failed {
            0 => Ok(()),
            failed => Err(Error::Incomplete(failed)),
        }
    }

    async fn remove(
        &self,
        session: &Session,
        at: &Remote,
        failed: &mut usize,
    ) -> Result<(), Error> {
        let server = session.server(&at.alias)?;
        if at.bucket.is_empty() {
            if !(self.recursive && self.dangerous) {
                return Err(Error::Usage(format!(
                    "`{at}` is a whole server: name a bucket, or add --recursive --force --dangerous"
                )));
            }
            for (bucket, _) in buckets::all(&server).await? {
                self.remove_all(session, &server, &at.join(&bucket), failed)
                    .await?;
            }
            return Ok(());
        }
        let folder = || {
            Error::Usage(format!(
                "`{at}` is a folder: add --recursive --force to remove what is in it"
            ))
        };
        if self.recursive || self.versions || self.non_current || self.incomplete {
            return match (at.key.is_empty() || at.key.ends_with('/')) && !self.recursive {
                true => Err(folder()),
                false => self.remove_all(session, &server, at, failed).await,
            };
        }
        if at.key.is_empty() {
            return Err(folder());
        }
        let found =
            match Object::find(Arc::clone(&server), at.clone(), self.version_id.clone()).await {
                Ok(object) => object.found,
                // The version is the mark of a deletion.
                Err(error) if self.version_id.is_some() && error.code() == "MethodNotAllowed" => {
                    Found::default()
                }
                Err(error) if error.is_absent() => {
                    let place = Place::Remote(at.clone());
                    let is_folder = self.version_id.is_none()
                        && matches!(session.look(&place, None).await, Ok(Thing::Folder));
                    return match is_folder {
                        true => Err(folder()),
                        false if self.force => Ok(()),
                        false => Err(error),
                    };
                }
                Err(error) => return Err(error),
            };
        if !self.age.fits(found.modified, now()) {
            return Ok(());
        }
        let version = self.version_id.as_deref();
        if self.dry_run {
            return foretell(session, at, version, found.modified);
        }
        let mut ask = Ask::new(Method::DELETE, &at.bucket, &at.key);
        if let Some(version) = version {
            ask = ask.query("versionId", version);
        }
        let reply = server.ask(&ask).await?;
        let is_marked = version.is_none() && reply.header("x-amz-delete-marker") == "true";
        tell(
            session,
            at,
            version,
            is_marked.then(|| reply.header("x-amz-version-id")),
        )
    }

    /// Removes all of one key, and with --recursive all below it.
    async fn remove_all(
        &self,
        session: &Session,
        server: &Arc<Server>,
        at: &Remote,
        failed: &mut usize,
    ) -> Result<(), Error> {
        let of = match (self.versions || self.non_current, self.incomplete) {
            (true, _) => self.rewind.map_or(Of::Versions, Of::VersionsUntil),
            (false, true) => Of::Uploads,
            (false, false) => Of::Objects,
        };
        let last = at.key.rsplit('/').next().unwrap_or_default().to_owned();
        let folder = at.key[..at.key.len() - last.len()].to_owned();
        let mut pages = Pages::with_prefix(Arc::clone(server), at, of, Depth::Everything);
        let mut removal = Removal::new(Arc::clone(server), at);
        while let Some(found) = pages.next().await? {
            // `a` means `a`, with --recursive also `a/b`, and never `ab`.
            let below = found.name.strip_prefix(&last).is_some_and(|rest| {
                rest.is_empty() || self.recursive && (last.is_empty() || rest.starts_with('/'))
            });
            let current = found
                .version
                .as_ref()
                .is_some_and(|version| version.is_latest);
            if !below || self.non_current && current || !self.age.fits(found.modified, now()) {
                continue;
            }
            let key = format!("{folder}{}", found.name);
            let version = found.version.map(|version| version.id);
            if self.dry_run {
                foretell(
                    session,
                    &Remote { key, ..at.clone() },
                    version.as_deref(),
                    found.modified,
                )?;
            } else if of == Of::Uploads {
                server
                    .ask(&Ask::new(Method::DELETE, &at.bucket, &key).query("uploadId", &found.etag))
                    .await?;
                tell(session, &Remote { key, ..at.clone() }, None, None)?;
            } else {
                let removed = removal.add(key, version).await?;
                self.tell_all(session, removed, failed)?;
            }
        }
        let removed = removal.flush().await?;
        self.tell_all(session, removed, failed)
    }

    fn tell_all(
        &self,
        session: &Session,
        removed: Vec<Removed>,
        failed: &mut usize,
    ) -> Result<(), Error> {
        for Removed {
            object,
            version,
            result,
        } in removed
        {
            match result {
                Ok(marker) => tell(session, &object, version.as_deref(), marker.as_deref())?,
                Err(error) => {
                    session.say.failure(&session.program, &error);
                    *failed += 1;
                }
            }
        }
        Ok(())
    }
}

/// Tells that an object or a version is gone, or that a delete marker hides it.
fn tell(
    session: &Session,
    object: &Remote,
    version: Option<&str>,
    marker: Option<&str>,
) -> Result<(), Error> {
    let (done, version) = match marker {
        Some(_) => ("Created delete marker", marker),
        None => ("Removed", version),
    };
    let record = json!({
        "key": object.to_string(), "versionID": version.unwrap_or_default(), "deleteMarker": marker.is_some(), "modTime": null, "dryRun": false,
    });
    session.say.tell(record, line(done, object, version))
}

/// Tells that one would be.
fn foretell(
    session: &Session,
    object: &Remote,
    version: Option<&str>,
    modified: Timestamp,
) -> Result<(), Error> {
    let record = json!({
        "key": object.to_string(), "versionID": version.unwrap_or_default(), "deleteMarker": false, "modTime": s3wire::iso8601(modified), "dryRun": true,
    });
    session
        .say
        .tell(record, line("Would remove", object, version))
}

fn line(done: &str, object: &Remote, version: Option<&str>) -> String {
    match version {
        Some(version) => format!("{done} `{object}` (versionId={version})."),
        None => format!("{done} `{object}`."),
    }
}

/// Removes everything that is in a bucket.
pub(crate) async fn empty(server: &Arc<Server>, bucket: &Remote) -> Result<(), Error> {
    let mut removal = Removal::new(Arc::clone(server), bucket);
    let mut pages = Pages::below(Arc::clone(server), bucket, Of::Versions, Depth::Everything);
    loop {
        let removed = match pages.next().await? {
            Some(found) => {
                removal
                    .add(found.name, found.version.map(|version| version.id))
                    .await?
            }
            None => {
                let removed = removal.flush().await?;
                removed
                    .into_iter()
                    .try_for_each(|removed| removed.result.map(drop))?;
                break;
            }
        };
        removed
            .into_iter()
            .try_for_each(|removed| removed.result.map(drop))?;
    }
    let mut uploads = Pages::below(Arc::clone(server), bucket, Of::Uploads, Depth::Everything);
    while let Some(upload) = uploads.next().await? {
        server
            .ask(
                &Ask::new(Method::DELETE, &bucket.bucket, &upload.name)
                    .query("uploadId", &upload.etag),
            )
            .await?;
    }
    Ok(())
}
