//! `cat`, `head`, `pipe` and `stat`: one object, or a few.

use std::io::{Write, stdout};
use std::iter::once;

use clap::Args;
use http::{HeaderMap, Method};
use indicatif::ProgressBar;
use s3wire::{Element, Encryption, parse_encryption};
use serde_json::{Map, Value, json};

use crate::admin::Admin;
use crate::ask::{Ask, Reply, text};
use crate::ciphers::Opening;
use crate::commands::cp::{Kept, Split};
use crate::commands::{History, When, anonymous, version};
use crate::error::Error;
use crate::flow::{Flow, Object};
use crate::list::{Depth, Found, Of};
use crate::place::{Place, Remote, last_name};
use crate::say::{size, time};
use crate::server::{Server, now};
use crate::session::{Session, Thing};
use crate::tags;
use crate::upload::is_carried;

/// Prints what objects hold.
#[derive(Args)]
pub(crate) struct Cat {
    /// Leave out so many bytes.
    #[arg(long, value_name = "BYTES", default_value_t = 0)]
    offset: u64,
    /// Only so many bytes, the last ones.
    #[arg(long, value_name = "BYTES", conflicts_with = "offset")]
    tail: Option<u64>,
    /// Only this one of the parts in which it was made. All of it is in memory.
    #[arg(long, value_name = "NUMBER", conflicts_with_all = ["offset", "tail"])]
    part_number: Option<u32>,
    /// This version.
    #[arg(long, alias = "vid", value_name = "ID", conflicts_with = "rewind")]
    version_id: Option<String>,
    #[command(flatten)]
    when: When,
    #[command(flatten)]
    pub(super) opening: Opening,
    /// ALIAS/BUCKET/KEY, a file, or - for the standard input.
    #[arg(value_name = "PATH", default_value = "-")]
    paths: Vec<String>,
}

impl Cat {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        for path in &self.paths {
            if let Some(number) = self.part_number {
                let (place, version) = (session.place(path), self.version_id.as_deref());
                let Thing::Object(object) = session
                    .look_for_one(&place, version, self.when.of())
                    .await?
                else {
                    return Err(Error::Usage(format!(
                        "`{path}` is no object, and has no parts"
                    )));
                };
                stdout().write_all(&object.part(number).await?)?;
                continue;
            }
            let start = |len: u64| {
                self.tail
                    .map_or(self.offset, |tail| len.saturating_sub(tail))
            };
            let mut flow =
                flow(session, path, self.version_id.as_deref(), self.when, start).await?;
            while let Some(bytes) = flow.next().await? {
                stdout().write_all(&bytes)?;
            }
        }
        Ok(stdout().flush()?)
    }
}

/// Prints the first lines of objects.
#[derive(Args)]
pub(crate) struct Head {
    /// How many.
    #[arg(short = 'n', long, default_value_t = 10)]
    lines: usize,
    /// This version.
    #[arg(long, alias = "vid", value_name = "ID", conflicts_with = "rewind")]
    version_id: Option<String>,
    #[command(flatten)]
    when: When,
    #[command(flatten)]
    pub(super) opening: Opening,
    /// ALIAS/BUCKET/KEY, a file, or - for the standard input.
    #[arg(value_name = "PATH", default_value = "-")]
    paths: Vec<String>,
}

impl Head {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        for path in &self.paths {
            let mut flow =
                flow(session, path, self.version_id.as_deref(), self.when, |_| 0).await?;
            let mut left = self.lines;
            while left > 0
                && let Some(bytes) = flow.next().await?
            {
                for line in bytes.split_inclusive(|byte| *byte == b'\n').take(left) {
                    stdout().write_all(line)?;
                    left -= usize::from(line.ends_with(b"\n"));
                }
            }
        }
        Ok(stdout().flush()?)
    }
}

/// `start` says by the length where to begin.
async fn flow(
    session: &Session,
    path: &str,
    version: Option<&str>,
    when: When,
    start: impl Fn(u64) -> u64,
) -> Result<Flow, Error> {
    if path == "-" {
        return match start(u64::MAX) {
            0 => Ok(Flow::of_input_as_it_comes()),
            _ => Err(Error::Usage(
                "the standard input is only read whole".to_owned(),
            )),
        };
    }
    match session
        .look_for_one(&session.place(path), version, when.of())
        .await?
    {
        Thing::File(path, found) => Flow::of_file(&path, start(found.size)..found.size),
        Thing::Object(object) => {
            let start = start(object.found.size);
            object.flow_from(start, None).await
        }
        Thing::Folder => Err(Error::Usage(format!("`{path}` is a folder"))),
    }
}

/// Makes an object of the standard input.
#[derive(Args)]
pub(crate) struct Pipe {
    #[command(flatten)]
    pub(super) kept: Kept,
    #[command(flatten)]
    split: Split,
    /// ALIAS/BUCKET/KEY.
    pub(super) path: String,
}

impl Pipe {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        let (_, to) = session.in_bucket(&self.path)?;
        if to.key.is_empty() || to.key.ends_with('/') {
            return Err(Error::Usage(format!(
                "`{to}` names no object: write {to}/KEY"
            )));
        }
        let mut upload = self.kept.manner()?.upload(session, &to, HeaderMap::new())?;
        upload.parts = self.split.parts();
        let meter = ProgressBar::hidden();
        upload
            .run(Flow::of_input().counted(meter.clone()), None)
            .await?;
        let len = meter.position();
        session.say.tell(
            json!({ "target": self.path, "size": len }),
            format!("{len} bytes -> `{to}`"),
        )
    }
}

/// Says what is known.
#[derive(Args)]
pub(crate) struct Stat {
    /// Of all that is in a folder or bucket.
    #[arg(short, long)]
    recursive: bool,
    /// This version.
    #[arg(long, alias = "vid", value_name = "ID", conflicts_with_all = ["recursive", "versions", "rewind"])]
    version_id: Option<String>,
    #[command(flatten)]
    history: History,
    /// Of all buckets of a server, say as much as of one.
    #[arg(short, long)]
    verbose: bool,
    /// Ask for no list: what is no object is not there.
    #[arg(long, conflicts_with_all = ["recursive", "versions", "rewind"])]
    no_list: bool,
    #[command(flatten)]
    pub(super) opening: Opening,
    /// ALIAS/BUCKET/KEY, or a file.
    #[arg(value_name = "PATH", required = true)]
    paths: Vec<String>,
}

impl Stat {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        for path in &self.paths {
            let place = session.place(path);
            if let Place::Remote(remote) = &place
                && remote.key.is_empty()
                && !self.recursive
                && self.history.of() == Of::Objects
            {
                self.buckets(session, remote).await?;
                continue;
            }
            if let (Place::Remote(at), true) = (&place, self.no_list) {
                let object = Object::find(
                    session.server(&at.alias)?,
                    at.clone(),
                    self.version_id.clone(),
                );
                tell(session, Thing::Object(object.await?), last_name(path)).await?;
                continue;
            }
            let version = self.version_id.as_deref();
            for thing in session.look_for(&place, version, self.history.of()).await? {
                match thing {
                    Thing::Folder if self.recursive || place.ends_with_slash() => {
                        self.below(session, &place).await?
                    }
                    thing => tell(session, thing, last_name(path)).await?,
                }
            }
        }
        Ok(())
    }

    /// Tells of a bucket, or of all buckets of a server.
    async fn buckets(&self, session: &Session, at: &Remote) -> Result<(), Error> {
        let server = session.server(&at.alias)?;
        if !at.bucket.is_empty() {
            return bucket(session, &server, at).await;
        }
        for (name, _) in crate::buckets::all(&server).await? {
            match self.verbose {
                true => bucket(session, &server, &at.join(&name)).await?,
                false => tell(session, Thing::Folder, &name).await?,
            }
        }
        Ok(())
    }

    async fn below(&self, session: &Session, folder: &Place) -> Result<(), Error> {
        let depth = match self.recursive {
            true => Depth::Everything,
            false => Depth::Folder,
        };
        let mut list = session.list_of(folder, self.history.of(), depth)?;
        while let Some(found) = list.next().await? {
            let name = found.name.clone();
            tell(session, session.listed(folder, found)?, &name).await?;
        }
        Ok(())
    }
}

/// Tells all of an object or file.
async fn tell(session: &Session, thing: Thing, name: &str) -> Result<(), Error> {
    let (found, head, version) = match thing {
        Thing::File(_, found) => (found, None, None),
        Thing::Object(object) if object.found.is_marker() => (object.found, None, object.version),
        Thing::Object(object) => {
            let Object {
                found,
                head,
                version,
                ..
            } = object.whole().await?;
            (found, head, version)
        }
        Thing::Folder => {
            let name = format!("{}/", last_name(name));
            let record = json!({ "name": name, "lastModified": s3wire::iso8601(now()), "size": 0, "etag": "", "type": "folder" });
            return session
                .say
                .tell(record, format!("Name      : {name}\nType      : folder\n"));
        }
    };
    let known = head
        .as_ref()
        .map(|head| metadata(&head.headers))
        .unwrap_or_default();
    let version = version.or_else(|| head.as_deref().and_then(version_of));
    let Found {
        size: bytes,
        modified,
        etag,
        ..
    } = &found;
    let mut lines = vec![
        format!("Name      : {name}"),
        format!("Date      : {}", time(*modified)),
        format!("Size      : {}", size(*bytes)),
    ];
    if !etag.is_empty() {
        lines.push(format!("ETag      : {etag}"));
    }
    if let Some(version) = &version {
        let mark = if found.is_marker() {
            " (delete-marker)"
        } else {
            ""
        };
        lines.push(format!("VersionID : {version}{mark}"));
    }
    lines.push("Type      : file".to_owned());
    let sums = head.as_deref().map(sums).unwrap_or_default();
    lines.extend(
        sums.iter()
            .map(|(name, sum)| format!("Checksum  : {name}:{}", sum.as_str().unwrap_or_default())),
    );
    lines.extend(metadata_lines(&known));
    let mut record = json!({
        "name": name, "lastModified": s3wire::iso8601(*modified), "size": bytes, "etag": etag, "type": "file", "metadata": known,
        "versionID": version.unwrap_or_default(), "checksum": sums,
    });
    if found.is_marker() {
        record["deleteMarker"] = true.into();
    }
    session.say.tell(record, lines.join("\n") + "\n")
}

fn version_of(head: &Reply) -> Option<String> {
    let version = head.header("x-amz-version-id");
    (!version.is_empty()).then(|| version.to_owned())
}

/// The checksums of an object, by their algorithms.
fn sums(head: &Reply) -> Map<String, Value> {
    let names = head.headers.keys().map(http::HeaderName::as_str);
    let sum = |header| {
        let name = str::strip_prefix(header, "x-amz-checksum-").filter(|name| *name != "type")?;
        Some((name.to_uppercase(), head.header(header).into()))
    };
    names.filter_map(sum).collect()
}

/// Tells what is known of a bucket.
async fn bucket(session: &Session, server: &Server, at: &Remote) -> Result<(), Error> {
    let (name, region) = (&at.bucket, server.find_region(&at.bucket).await?);
    let versioning = version::state(server, name).await?;
    let mut record = json!({
        "name": format!("{name}/"), "type": "folder", "size": 0, "location": region, "lastModified": s3wire::iso8601(now()),
        "Versioning": { "status": versioning, "MFADelete": "" },
    });
    settings(server, at, &mut record).await;
    let versioning = if versioning.is_empty() {
        "Un-versioned"
    } else {
        &versioning
    };
    let mut line = format!(
        "Name      : {name}/\nType      : folder\nMetadata  :\n  Versioning: {versioning}\n  Location: {region}\n"
    );
    if let Some(kind) = record["Policy"]["type"].as_str() {
        line += &format!("  Anonymous: {kind}\n");
    }
    let usage = &record["Usage"];
    if let Some(bytes) = usage["size"].as_u64() {
        line += &format!(
            "  Usage: {}, {} objects\n",
            size(bytes),
            usage["objectsCount"]
        );
    }
    session.say.tell(record, line)
}

/// Adds what else a server tells of a bucket. Not every one has all of it, and not everybody may ask.
async fn settings(server: &Server, at: &Remote, record: &mut Value) {
    if let Ok(policy) = anonymous::policy(server, &at.bucket).await {
        let kind = anonymous::rule(anonymous::summary(&policy, at));
        record["Policy"] = json!({ "type": kind, "policy": policy.to_string() });
    }
    let reply = server
        .ask(&Ask::new(Method::GET, &at.bucket, "").query("encryption", ""))
        .await;
    record["Encryption"] = match reply
        .map(|reply| parse_encryption(&reply.body).map(|told| told.wish()))
    {
        Ok(Ok(Encryption::Server)) => json!({ "algorithm": "AES256" }),
        Ok(Ok(Encryption::Named { key, .. })) => json!({ "algorithm": "aws:kms", "keyId": key }),
        _ => json!({}),
    };
    let lock = server
        .ask(&Ask::new(Method::GET, &at.bucket, "").query("object-lock", ""))
        .await;
    record["ObjectLock"] = lock_of(
        lock.and_then(|reply| reply.document("ObjectLockConfiguration"))
            .ok(),
    );
    if let Ok(tags) = tags::read(server, at, None).await {
        record["tagging"] = tags.pairs().iter().cloned().collect();
    }
    if let Ok(usage) = Admin::new(server, Method::GET, "datausageinfo")
        .read::<Value>()
        .await
    {
        let counted = usage["bucketsUsageInfo"].get(&at.bucket).cloned();
        let empty =
            || json!({ "size": 0, "objectsCount": 0, "versionsCount": 0, "deleteMarkersCount": 0 });
        record["Usage"] = counted.unwrap_or_else(empty);
    }
}

/// How a bucket locks its objects, in the fields of `mc`.
fn lock_of(told: Option<Element>) -> Value {
    let enabled = told
        .as_ref()
        .map_or("", |told| text(told, "ObjectLockEnabled"));
    let rules = told.iter().flat_map(|told| &told.children);
    let rule = rules.flat_map(|rule| &rule.children).next();
    let said = |name| rule.map_or("", |rule| text(rule, name));
    let validity = match (said("Days"), said("Years")) {
        ("", "") => String::new(),
        ("", years) => format!("{years}YEARS"),
        (days, _) => format!("{days}DAYS"),
    };
    json!({ "enabled": enabled, "mode": said("Mode"), "validity": validity })
}

/// What is known of an object, for programs.
fn metadata(headers: &HeaderMap) -> Map<String, Value> {
    let mut known = Map::new();
    for (name, value) in headers {
        let name = name.as_str();
        if !is_carried(name)
            && !matches!(name, "x-amz-storage-class" | "x-amz-tagging-count")
            && !name.starts_with("x-amz-object-lock")
            && !name.starts_with("x-amz-server-side")
        {
            continue;
        }
        // As HTTP libraries write them, and scripts look for them.
        let name: Vec<String> = name.split('-').map(capital).collect();
        known.insert(
            name.join("-"),
            String::from_utf8_lossy(value.as_bytes()).into(),
        );
    }
    known
}

/// The same for people.
fn metadata_lines(known: &Map<String, Value>) -> Vec<String> {
    let Some(width) = known.keys().map(String::len).max() else {
        return Vec::new();
    };
    let values = known
        .iter()
        .map(|(name, value)| format!("  {name:width$}: {}", value.as_str().unwrap_or_default()));
    once("Metadata  :".to_owned()).chain(values).collect()
}

fn capital(word: &str) -> String {
    let mut letters = word.chars();
    let first = letters.next().map(|first| first.to_ascii_uppercase());
    first.into_iter().chain(letters).collect()
}
