//! `cat`, `head`, `pipe` and `stat`: read, write and inspect individual objects.

use std::io::{Write, stdout};
use std::iter::once;

use admin_types::routes::GetDataUsage;
use clap::Args;
use http::{HeaderMap, Method};
use indicatif::ProgressBar;
use s3_client::{
    ApiRequest, ApiResponse, S3Client, child_text, decode_metadata, is_metadata_header, now,
};
use s3_types::{Element, Encryption, parse_encryption};
use serde_json::{Map, Value, json};

use crate::chunk_stream::{ChunkStream, RemoteObject};
use crate::commands::cp::{MultipartArgs, NewObjectArgs};
use crate::commands::{RewindArgs, VersionArgs, anonymous, version};
use crate::download::Download;
use crate::error::Error;
use crate::list::{Depth, ListEntry, ListMode};
use crate::location::{Location, RemotePath, base_name};
use crate::output::{format_size, format_time};
use crate::save::Destination;
use crate::session::{Resource, Session};
use crate::sse::SseReadArgs;
use crate::tags;

/// Arguments of `cat`.
#[derive(Args)]
pub(crate) struct CatArgs {
    /// Start at this byte offset.
    #[arg(long, value_name = "BYTES", default_value_t = 0)]
    offset: u64,
    /// Print only the last BYTES bytes.
    #[arg(long, value_name = "BYTES", conflicts_with = "offset")]
    tail: Option<u64>,
    /// Read a file inside a ZIP object, such as ALIAS/BUCKET/archive.zip/FILE.
    #[arg(long, conflicts_with_all = ["part_number", "rewind"])]
    pub(super) zip: bool,
    /// Print only this part of a multipart object.
    #[arg(long, value_name = "NUMBER", conflicts_with_all = ["offset", "tail"])]
    part_number: Option<u32>,
    /// Read this object version.
    #[arg(long, alias = "vid", value_name = "ID", conflicts_with = "rewind")]
    version_id: Option<String>,
    #[command(flatten)]
    when: RewindArgs,
    #[command(flatten)]
    pub(super) sse: SseReadArgs,
    /// ALIAS/BUCKET/KEY, a file, or - for standard input.
    #[arg(value_name = "PATH", default_value = "-")]
    paths: Vec<String>,
}

impl CatArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        // Stop at the first error, as `mc` does, so that the output has no gap.
        for path in &self.paths {
            let start = |len: u64| {
                self.tail
                    .map_or(self.offset, |tail| len.saturating_sub(tail))
            };
            let mut stream = if let Some(number) = self.part_number {
                let location = session.parse_location(path);
                let version = self.version_id.as_deref();
                let Resource::Object(object) = session
                    .stat_version(&location, version, self.when.list_mode())
                    .await?
                else {
                    return Err(Error::Usage(format!(
                        "`{path}` is not an object, so --part-number does not apply"
                    )));
                };
                Download::start_part(object, number).await?.into_stream()
            } else {
                open_stream(session, path, self.version_id.as_deref(), self.when, start).await?
            };
            while let Some(bytes) = stream.next().await? {
                stdout().write_all(&bytes)?;
            }
        }
        Ok(stdout().flush()?)
    }
}

/// Arguments of `head`.
#[derive(Args)]
pub(crate) struct HeadArgs {
    /// Number of lines to print.
    #[arg(short = 'n', long, default_value_t = 10)]
    lines: usize,
    /// Read a file inside a ZIP object, such as ALIAS/BUCKET/archive.zip/FILE.
    #[arg(long, conflicts_with = "rewind")]
    pub(super) zip: bool,
    /// Read this object version.
    #[arg(long, alias = "vid", value_name = "ID", conflicts_with = "rewind")]
    version_id: Option<String>,
    #[command(flatten)]
    when: RewindArgs,
    #[command(flatten)]
    pub(super) sse: SseReadArgs,
    /// ALIAS/BUCKET/KEY, a file, or - for standard input.
    #[arg(value_name = "PATH", default_value = "-")]
    paths: Vec<String>,
}

impl HeadArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        let print_head = async |path: &str| {
            let mut stream =
                open_stream(session, path, self.version_id.as_deref(), self.when, |_| 0).await?;
            let mut remaining = self.lines;
            while remaining > 0
                && let Some(bytes) = stream.next().await?
            {
                for line in bytes.split_inclusive(|byte| *byte == b'\n').take(remaining) {
                    stdout().write_all(line)?;
                    remaining -= usize::from(line.ends_with(b"\n"));
                }
            }
            Ok(stdout().flush()?)
        };
        session.for_each(&self.paths, print_head).await
    }
}

/// Opens an object, a file or standard input. `start` maps its size to the first offset to read.
async fn open_stream(
    session: &Session,
    path: &str,
    version: Option<&str>,
    when: RewindArgs,
    start: impl Fn(u64) -> u64,
) -> Result<ChunkStream, Error> {
    if path == "-" {
        return match start(u64::MAX) {
            0 => Ok(ChunkStream::from_stdin_unbuffered()),
            _ => Err(Error::Usage(
                "--offset and --tail do not apply to standard input".to_owned(),
            )),
        };
    }
    match session
        .stat_version(&session.parse_location(path), version, when.list_mode())
        .await?
    {
        Resource::File(path, entry) => ChunkStream::from_file(&path, start(entry.size)..entry.size),
        Resource::Object(object) => {
            let start = start(object.entry.size);
            object.download_from(start, None).await
        }
        Resource::Folder => Err(Error::Usage(format!("`{path}` is a folder"))),
    }
}

/// Arguments of `pipe`.
#[derive(Args)]
pub(crate) struct PipeArgs {
    #[command(flatten)]
    pub(super) object: NewObjectArgs,
    #[command(flatten)]
    multipart: MultipartArgs,
    /// ALIAS/BUCKET/KEY, or a file.
    pub(super) path: String,
}

impl PipeArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        let progress = ProgressBar::hidden();
        let input = ChunkStream::from_stdin().with_progress(progress.clone());
        match session.parse_target(&self.path, false)? {
            Location::Local(path) => Destination::new(&path).save_stream(input).await?,
            Location::Remote(_) => self.upload(session, input).await?,
        }
        let len = progress.position();
        let target = &self.path;
        session.output.print(
            json!({ "target": target, "size": len }),
            format!("{len} bytes -> `{target}`"),
        )
    }

    async fn upload(&self, session: &Session, input: ChunkStream) -> Result<(), Error> {
        let (_, to) = session.resolve_bucket(&self.path)?;
        if to.key.is_empty() || to.key.ends_with('/') {
            return Err(Error::Usage(format!(
                "`{to}` does not include an object name: use {to}/KEY"
            )));
        }
        let mut upload = self
            .object
            .copy_options()?
            .new_upload(session, &to, HeaderMap::new())?;
        upload.parts = self.multipart.part_options();
        upload.run(input).await.map(drop)
    }
}

/// Arguments of `stat`.
#[derive(Args)]
pub(crate) struct StatArgs {
    /// Show every object in a folder or bucket.
    #[arg(short, long)]
    recursive: bool,
    /// Show this object version.
    #[arg(long, alias = "vid", value_name = "ID", conflicts_with_all = ["recursive", "versions", "rewind"])]
    version_id: Option<String>,
    #[command(flatten)]
    history: VersionArgs,
    /// When PATH is an alias, show the details of each bucket.
    #[arg(short, long)]
    verbose: bool,
    /// Treat PATH as an exact object key and send no list requests.
    #[arg(long, conflicts_with_all = ["recursive", "versions", "rewind"])]
    no_list: bool,
    #[command(flatten)]
    pub(super) sse: SseReadArgs,
    /// ALIAS/BUCKET/KEY, or a file.
    #[arg(value_name = "PATH", required = true)]
    paths: Vec<String>,
}

impl StatArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        let stat = async |path: &str| {
            let location = session.parse_location(path);
            if let Location::Remote(remote) = &location
                && remote.key.is_empty()
                && !self.recursive
                && self.history.list_mode() == ListMode::Objects
            {
                self.stat_buckets(session, remote).await?;
                return Ok(());
            }
            if let (Location::Remote(target), true) = (&location, self.no_list) {
                let object = RemoteObject::stat(
                    session.client(&target.alias)?,
                    target.clone(),
                    self.version_id.clone(),
                );
                print_stat(session, Resource::Object(object.await?), base_name(path)).await?;
                return Ok(());
            }
            let version = self.version_id.as_deref();
            for resource in session
                .stat_versions(&location, version, self.history.list_mode())
                .await?
            {
                match resource {
                    Resource::Folder if self.recursive || location.ends_with_slash() => {
                        self.stat_folder(session, &location).await?
                    }
                    resource => print_stat(session, resource, base_name(path)).await?,
                }
            }
            Ok(())
        };
        session.for_each(&self.paths, stat).await
    }

    /// Prints one bucket, or all buckets if `target` is a bare alias.
    async fn stat_buckets(&self, session: &Session, target: &RemotePath) -> Result<(), Error> {
        let client = session.client(&target.alias)?;
        if !target.bucket.is_empty() {
            return stat_bucket(session, &client, target).await;
        }
        for (name, _) in client.list_buckets().await? {
            if self.verbose {
                stat_bucket(session, &client, &target.join(&name)).await?;
            } else {
                print_stat(session, Resource::Folder, &name).await?;
            }
        }
        Ok(())
    }

    async fn stat_folder(&self, session: &Session, folder: &Location) -> Result<(), Error> {
        let depth = if self.recursive {
            Depth::Recursive
        } else {
            Depth::Shallow
        };
        let mut list = session.list_with_mode(folder, self.history.list_mode(), depth)?;
        while let Some(entry) = list.next().await? {
            let name = entry.name.clone();
            print_stat(session, session.resolve_entry(folder, entry)?, &name).await?;
        }
        Ok(())
    }
}

/// Prints the metadata of an object, file or folder.
async fn print_stat(session: &Session, resource: Resource, name: &str) -> Result<(), Error> {
    let (entry, head, version) = match resource {
        Resource::File(_, entry) => (entry, None, None),
        Resource::Object(object) if object.entry.is_delete_marker() => {
            (object.entry, None, object.version)
        }
        Resource::Object(object) => {
            let RemoteObject {
                entry,
                head,
                version,
                ..
            } = object.with_metadata().await?;
            (entry, head, version)
        }
        Resource::Folder => {
            let name = format!("{}/", base_name(name));
            let record = json!({ "name": name, "lastModified": s3_types::iso8601(now()), "size": 0, "etag": "", "type": "folder" });
            return session
                .output
                .print(record, format!("Name      : {name}\nType      : folder\n"));
        }
    };
    let fields = head
        .as_ref()
        .map(|head| metadata_fields(&head.headers))
        .unwrap_or_default();
    let version = version.or_else(|| head.as_deref().and_then(version_of));
    let mut lines = summary_lines(name, &entry, version.as_deref());
    let expiration = head.as_ref().map(|head| head.header("x-amz-expiration"));
    let expiration = expiration.and_then(super::ilm::parse_expiration);
    lines.extend(expiration.iter().map(|(date, id)| {
        format!(
            "Expiration: {} (lifecycle-rule-id: {id})",
            format_time(*date)
        )
    }));
    let checksums = head.as_deref().map(checksum_fields).unwrap_or_default();
    lines.extend(
        checksums
            .iter()
            .map(|(name, checksum)| checksum_line(name, checksum)),
    );
    lines.extend(metadata_lines(&fields));
    let mut record = json!({
        "name": name, "lastModified": s3_types::iso8601(entry.modified), "size": entry.size, "etag": entry.etag, "type": "file", "metadata": fields,
        "versionID": version.unwrap_or_default(), "checksum": checksums,
    });
    if let Some((date, id)) = expiration {
        record["expiration"] = s3_types::iso8601(date).into();
        record["expirationRuleID"] = id.into();
    }
    if entry.is_delete_marker() {
        record["deleteMarker"] = true.into();
    }
    session.output.print(record, lines.join("\n") + "\n")
}

/// Returns the lines of `stat` that a listing entry provides.
fn summary_lines(name: &str, entry: &ListEntry, version: Option<&str>) -> Vec<String> {
    let ListEntry {
        size: bytes,
        modified,
        etag,
        ..
    } = entry;
    let mut lines = vec![
        format!("Name      : {name}"),
        format!("Date      : {}", format_time(*modified)),
        format!("Size      : {}", format_size(*bytes)),
    ];
    if !etag.is_empty() {
        lines.push(format!("ETag      : {etag}"));
    }
    if let Some(version) = version {
        let suffix = if entry.is_delete_marker() {
            " (delete-marker)"
        } else {
            ""
        };
        lines.push(format!("VersionID : {version}{suffix}"));
    }
    lines.push("Type      : file".to_owned());
    lines
}

fn checksum_line(name: &str, checksum: &Value) -> String {
    let checksum = checksum.as_str().unwrap_or_default();
    format!("Checksum  : {name}:{checksum}")
}

fn version_of(head: &ApiResponse) -> Option<String> {
    let version = head.header("x-amz-version-id");
    (!version.is_empty()).then(|| version.to_owned())
}

/// Returns an object's checksums by algorithm name.
fn checksum_fields(head: &ApiResponse) -> Map<String, Value> {
    let names = head.headers.keys().map(http::HeaderName::as_str);
    let checksum = |header| {
        let name = str::strip_prefix(header, "x-amz-checksum-").filter(|name| *name != "type")?;
        Some((name.to_uppercase(), head.header(header).into()))
    };
    names.filter_map(checksum).collect()
}

/// Prints a bucket's settings and usage.
async fn stat_bucket(
    session: &Session,
    client: &S3Client,
    target: &RemotePath,
) -> Result<(), Error> {
    let name = &target.bucket;
    let region = client.find_region(&target.bucket).await?;
    let versioning = version::versioning_status(client, name).await?;
    let mut record = json!({
        "name": format!("{name}/"), "type": "folder", "size": 0, "location": region, "lastModified": s3_types::iso8601(now()),
        "Versioning": { "status": versioning, "MFADelete": "" },
    });
    add_bucket_settings(client, target, &mut record).await;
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
    let lock = |name: &str| record["ObjectLock"][name].as_str().unwrap_or_default();
    match (lock("enabled"), lock("mode")) {
        ("", _) => {}
        (_, "") => line += "  Object lock: Enabled\n",
        (_, mode) => line += &format!("  Object lock: {mode} for {}\n", lock("validity")),
    }
    let usage = &record["Usage"];
    if let Some(bytes) = usage["size"].as_u64() {
        line += &format!(
            "  Usage: {}, {} objects\n",
            format_size(bytes),
            usage["objectsCount"]
        );
    }
    session.output.print(record, line)
}

/// Adds bucket settings to `record`. Errors are ignored, because the server may not support a
/// setting or the user may lack permission to read it.
async fn add_bucket_settings(client: &S3Client, target: &RemotePath, record: &mut Value) {
    if let Ok(policy) = anonymous::get_policy(client, &target.bucket).await {
        let kind = anonymous::rule_name(anonymous::permission_name(&policy, target));
        record["Policy"] = json!({ "type": kind, "policy": policy.to_string() });
    }
    let response = client
        .send(&ApiRequest::new(Method::GET, &target.bucket, "").query("encryption", ""))
        .await;
    record["Encryption"] = match response
        .map(|response| parse_encryption(&response.body).map(|config| config.into_encryption()))
    {
        Ok(Ok(Encryption::SseS3)) => json!({ "algorithm": "AES256" }),
        Ok(Ok(Encryption::SseKms { key, .. })) => json!({ "algorithm": "aws:kms", "keyId": key }),
        _ => json!({}),
    };
    let lock = client
        .send(&ApiRequest::new(Method::GET, &target.bucket, "").query("object-lock", ""))
        .await;
    record["ObjectLock"] = object_lock_record(
        lock.and_then(|response| response.parse_xml("ObjectLockConfiguration"))
            .ok(),
    );
    if let Ok(tags) = tags::read(client, target, None).await {
        record["tagging"] = tags.pairs().iter().cloned().collect();
    }
    if let Ok(usage) = client.call(GetDataUsage).read_as::<Value>().await {
        let bucket_usage = usage["bucketsUsageInfo"].get(&target.bucket).cloned();
        let empty =
            || json!({ "size": 0, "objectsCount": 0, "versionsCount": 0, "deleteMarkersCount": 0 });
        record["Usage"] = bucket_usage.unwrap_or_else(empty);
    }
}

/// Converts an object lock configuration to `mc`'s JSON format.
fn object_lock_record(config: Option<Element>) -> Value {
    let enabled = config
        .as_ref()
        .map_or("", |config| child_text(config, "ObjectLockEnabled"));
    let rules = config.iter().flat_map(|config| &config.children);
    let rule = rules.flat_map(|rule| &rule.children).next();
    let field = |name| rule.map_or("", |rule| child_text(rule, name));
    let validity = match (field("Days"), field("Years")) {
        ("", "") => String::new(),
        ("", years) => format!("{years}YEARS"),
        (days, _) => format!("{days}DAYS"),
    };
    json!({ "enabled": enabled, "mode": field("Mode"), "validity": validity })
}

/// Collects an object's metadata headers for JSON output.
fn metadata_fields(headers: &HeaderMap) -> Map<String, Value> {
    let mut fields = Map::new();
    for (name, value) in headers {
        let name = name.as_str();
        if !is_metadata_header(name)
            && !matches!(name, "x-amz-storage-class" | "x-amz-tagging-count")
            && !name.starts_with("x-amz-object-lock")
            && !name.starts_with("x-amz-server-side")
        {
            continue;
        }
        let value = decode_metadata(name, value);
        // Use canonical header capitalization, which scripts expect.
        let name: Vec<String> = name.split('-').map(capitalize).collect();
        fields.insert(
            name.join("-"),
            String::from_utf8_lossy(value.as_bytes()).into(),
        );
    }
    fields
}

/// Formats metadata as aligned text lines.
fn metadata_lines(fields: &Map<String, Value>) -> Vec<String> {
    let Some(width) = fields.keys().map(String::len).max() else {
        return Vec::new();
    };
    let values = fields
        .iter()
        .map(|(name, value)| format!("  {name:width$}: {}", value.as_str().unwrap_or_default()));
    once("Metadata  :".to_owned()).chain(values).collect()
}

fn capitalize(word: &str) -> String {
    let mut chars = word.chars();
    let first = chars.next().map(|first| first.to_ascii_uppercase());
    first.into_iter().chain(chars).collect()
}
