//! `ls`: what there is.

use std::sync::Arc;

use clap::Args;
use serde_json::json;
use types::Timestamp;

use crate::buckets;
use crate::commands::History;
use crate::error::Error;
use crate::list::{Depth, Found, Kind, Of, Pages};
use crate::place::{Place, Remote, last_name};
use crate::say::{size, time};
use crate::session::{Session, Thing};

/// Lists buckets, objects, or files.
#[derive(Args, Default)]
pub(crate) struct Ls {
    /// Also what is in folders.
    #[arg(short, long)]
    recursive: bool,
    #[command(flatten)]
    history: History,
    /// Uploads that nobody has ended.
    #[arg(short = 'I', long, conflicts_with_all = ["versions", "rewind"])]
    incomplete: bool,
    /// Say last how much it is.
    #[arg(long)]
    summarize: bool,
    /// ALIAS, ALIAS/BUCKET/FOLDER, or a directory.
    #[arg(value_name = "PATH", default_value = ".")]
    paths: Vec<String>,
}

/// How much was listed.
#[derive(Default)]
struct Total {
    count: u64,
    size: u64,
}

impl Ls {
    /// All that is below a path.
    pub(crate) fn below(path: String) -> Self {
        Self {
            recursive: true,
            paths: vec![path],
            ..Self::default()
        }
    }

    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        let mut total = Total::default();
        for path in &self.paths {
            let place = session.place(path);
            match &place {
                Place::Remote(remote) if remote.bucket.is_empty() => {
                    self.buckets(session, remote, &mut total).await?
                }
                Place::Remote(remote) if self.history.versions || self.incomplete => {
                    self.all_of(session, remote, &mut total).await?;
                }
                _ => self.things(session, &place, "", &mut total).await?,
            }
        }
        if !self.summarize {
            return Ok(());
        }
        let Total { count, size: bytes } = total;
        let record = json!({ "totalObjects": count, "totalSize": bytes });
        session.say.tell(
            record,
            format!("\nTotal Size: {}\nTotal Objects: {count}", size(bytes)),
        )
    }

    fn depth(&self) -> Depth {
        if self.recursive {
            Depth::Everything
        } else {
            Depth::Folder
        }
    }

    async fn buckets(
        &self,
        session: &Session,
        at: &Remote,
        total: &mut Total,
    ) -> Result<(), Error> {
        let server = session.server(&at.alias)?;
        for (name, created) in buckets::all(&server).await? {
            if self.recursive {
                let bucket = Place::Remote(at.join(&name));
                self.things(session, &bucket, &format!("{name}/"), total)
                    .await?;
                continue;
            }
            let found = Found {
                name: format!("{name}/"),
                kind: Kind::Folder,
                modified: created,
                ..Found::default()
            };
            tell(session, &found, "", &server.url_of(&name, ""), 1)?;
        }
        Ok(())
    }

    async fn things(
        &self,
        session: &Session,
        place: &Place,
        before: &str,
        total: &mut Total,
    ) -> Result<(), Error> {
        let of = self.history.when.of();
        let file = match session.look_for_one(place, None, of).await? {
            Thing::File(_, found) => Some(found),
            Thing::Object(object) => Some(object.found),
            Thing::Folder => None,
        };
        if let Some(mut found) = file {
            found.name = last_name(&found.name).to_owned();
            return tell_at(session, &found, before, place, total);
        }
        let mut list = session.list_of(place, of, self.depth())?;
        while let Some(found) = list.next().await? {
            tell_at(session, &found, before, &place.join(&found.name)?, total)?;
        }
        Ok(())
    }

    /// Versions or open uploads, of one key or of all below it.
    async fn all_of(&self, session: &Session, at: &Remote, total: &mut Total) -> Result<(), Error> {
        let server = session.server(&at.alias)?;
        let of = match self.incomplete {
            true => Of::Uploads,
            false => self.history.of(),
        };
        let mut pages = match at.key.is_empty() || at.key.ends_with('/') {
            true => Pages::below(Arc::clone(&server), at, of, self.depth()),
            false => Pages::with_prefix(Arc::clone(&server), at, of, self.depth()),
        };
        let folder = at.key.rfind('/').map_or("", |slash| &at.key[..=slash]);
        // The versions of one key, which are numbered from the oldest on, and come from the newest on.
        let mut same: Vec<Found> = Vec::new();
        loop {
            let next = pages.next().await?;
            if same
                .first()
                .is_some_and(|first| next.as_ref().is_none_or(|next| next.name != first.name))
            {
                let count = same.len();
                for (at_end, found) in same.drain(..).enumerate() {
                    total.count += 1;
                    total.size += found.size;
                    let url = server.url_of(&at.bucket, &format!("{folder}{}", found.name));
                    tell(session, &found, "", &url, count - at_end)?;
                }
            }
            match next {
                Some(found) => same.push(found),
                None => return Ok(()),
            }
        }
    }
}

fn tell_at(
    session: &Session,
    found: &Found,
    before: &str,
    at: &Place,
    total: &mut Total,
) -> Result<(), Error> {
    if found.kind == Kind::File {
        total.count += 1;
        total.size += found.size;
    }
    let url = match at {
        Place::Remote(remote) => session
            .server(&remote.alias)?
            .url_of(&remote.bucket, &remote.key),
        Place::Local(path) => path.display().to_string(),
    };
    // Which of its versions it is would take a list of all of them to say.
    let found = Found {
        version: None,
        ..found.clone()
    };
    tell(session, &found, before, &url, 1)
}

/// Tells one entry, with the number of its version.
fn tell(
    session: &Session,
    found: &Found,
    before: &str,
    url: &str,
    ordinal: usize,
) -> Result<(), Error> {
    let name = format!("{before}{}", found.name);
    let (kind, shown) = match found.kind {
        Kind::File => ("file", name.clone()),
        Kind::Folder => ("folder", session.say.strong(&name)),
    };
    let mut record = json!({
        "type": kind, "lastModified": s3wire::iso8601(found.modified), "size": found.size, "key": name, "etag": found.etag,
        "url": url, "versionOrdinal": ordinal,
    });
    if !found.class.is_empty() {
        record["storageClass"] = found.class.as_str().into();
    }
    let mut version = String::new();
    if let Some(of) = &found.version {
        record["versionId"] = of.id.as_str().into();
        record["isDeleteMarker"] = of.is_marker.into();
        record["isLatest"] = of.is_latest.into();
        version = format!(
            "{} v{ordinal} {} ",
            of.id,
            if of.is_marker { "DEL" } else { "PUT" }
        );
    }
    let class = if found.class.is_empty() {
        String::new()
    } else {
        format!("{} ", found.class)
    };
    let line = format!(
        "[{}] {:>7} {class}{version}{shown}",
        when(found),
        size(found.size)
    );
    session.say.tell(record, line)
}

/// Folders have no time, except for buckets.
fn when(found: &Found) -> String {
    match found.modified == Timestamp::default() {
        true => " ".repeat("2026-12-18 17:03:14 UTC".len()),
        false => time(found.modified),
    }
}
