//! `ls`: what there is.

use clap::Args;
use serde_json::json;
use types::Timestamp;

use crate::buckets;
use crate::commands::{History, When};
use crate::error::Error;
use crate::list::{Depth, Found, Kind, List, Of, Pages};
use crate::place::{Place, last_name};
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
    /// Only objects of this storage class.
    #[arg(long, alias = "sc", value_name = "CLASS")]
    storage_class: Option<String>,
    /// Say last how much it is.
    #[arg(long)]
    summarize: bool,
    /// ALIAS, ALIAS/BUCKET/FOLDER, how keys begin, or a directory.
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
    pub(crate) fn below(path: String, when: When) -> Self {
        Self {
            recursive: true,
            history: History {
                versions: false,
                when,
            },
            paths: vec![path],
            ..Self::default()
        }
    }

    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        let mut total = Total::default();
        for path in &self.paths {
            self.path(session, &session.place(path), &mut total).await?;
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

    fn of(&self) -> Of {
        match self.incomplete {
            true => Of::Uploads,
            false => self.history.of(),
        }
    }

    async fn path(&self, session: &Session, place: &Place, total: &mut Total) -> Result<(), Error> {
        let (url, folder) = (session.url(place)?, session.url(&place.as_folder())?);
        if let Place::Remote(at) = place
            && at.bucket.is_empty()
        {
            for (name, modified) in buckets::all(&*session.server(&at.alias)?).await? {
                let name = format!("{name}/");
                if self.recursive {
                    let list = session.list_of(&place.join(&name)?, self.of(), self.depth())?;
                    self.all(session, list, (&folder, &name), total).await?;
                } else {
                    let found = Found {
                        name,
                        kind: Kind::Folder,
                        modified,
                        ..Found::default()
                    };
                    tell(session, &found, "", &folder, 1)?;
                }
            }
            return Ok(());
        }
        let mut found = match (self.look(session, place).await?, place) {
            (Some(Thing::File(_, found)), _) => found,
            (Some(Thing::Object(object)), _) => object.found,
            (None, Place::Remote(at)) => {
                let pages =
                    Pages::with_prefix(session.server(&at.alias)?, at, self.of(), self.depth());
                return self
                    .all(session, List::Remote(pages), (&url, ""), total)
                    .await;
            }
            _ => {
                let list = session.list_of(place, self.of(), self.depth())?;
                return self.all(session, list, (&folder, ""), total).await;
            }
        };
        found.name = last_name(&found.name).to_owned();
        self.versions(session, &[found], (&url, ""), total)
    }

    /// What a path names; `None` if it is taken for how keys begin.
    async fn look(&self, session: &Session, place: &Place) -> Result<Option<Thing>, Error> {
        let is_remote = matches!(place, Place::Remote(_));
        match session.look_for_one(place, None, self.of()).await {
            Ok(Thing::Object(_)) if self.history.versions || self.incomplete => Ok(None),
            // The second says that there is no such version.
            Err(error) if is_remote && (error.is_absent() || matches!(error, Error::Usage(_))) => {
                Ok(None)
            }
            thing => thing.map(Some),
        }
    }

    /// Tells a list. `at` is the URL of what is listed, and what stands before each name.
    async fn all(
        &self,
        session: &Session,
        mut list: List,
        at: (&str, &str),
        total: &mut Total,
    ) -> Result<(), Error> {
        let mut same: Vec<Found> = Vec::new();
        while let Some(found) = list.next().await? {
            if same.first().is_some_and(|first| first.name != found.name) {
                self.versions(session, &same, at, total)?;
                same.clear();
            }
            same.push(found);
        }
        self.versions(session, &same, at, total)
    }

    /// Tells the versions of one key, which come from the newest on, and are numbered from the oldest on.
    fn versions(
        &self,
        session: &Session,
        same: &[Found],
        (url, before): (&str, &str),
        total: &mut Total,
    ) -> Result<(), Error> {
        for (newer, found) in same.iter().enumerate() {
            if found.kind == Kind::File {
                if self
                    .storage_class
                    .as_ref()
                    .is_some_and(|class| *class != found.class)
                {
                    continue;
                }
                total.count += 1;
                total.size += found.size;
            }
            tell(session, found, before, url, same.len() - newer)?;
        }
        Ok(())
    }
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
