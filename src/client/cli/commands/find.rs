//! `find`, `du` and `tree`: search and summarize folders.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command as Process;

use clap::Args;
use regex_lite::Regex;
use s3_client::now;
use serde_json::json;
use tokio::time::sleep;
use types::Timestamp;
use unicode_normalization::UnicodeNormalization;

use crate::chunk_stream::RemoteObject;
use crate::commands::ls::LsArgs;
use crate::commands::prefix_usage::RankingArgs;
use crate::commands::{AgeFilter, RewindArgs, VersionArgs, WATCH_INTERVAL, share};
use crate::compare::glob_matches;
use crate::error::Error;
use crate::list::{Depth, EntryKind, ListEntry, ListMode};
use crate::location::{Location, base_name};
use crate::output::{format_size, format_time, one_line};
use crate::session::Session;
use crate::tags;

/// Arguments of `find`.
#[derive(Args)]
pub(crate) struct FindArgs {
    /// Match names against a wildcard pattern, such as `*.jpg`.
    #[arg(long, value_name = "PATTERN")]
    name: Option<String>,
    /// Match paths against a wildcard pattern, such as `*/2026/*`.
    #[arg(long, value_name = "PATTERN")]
    path: Option<String>,
    /// Exclude names or paths that match a wildcard pattern.
    #[arg(long, value_name = "PATTERN")]
    ignore: Option<String>,
    /// Match paths against a regular expression.
    #[arg(long)]
    regex: Option<Regex>,
    /// Match objects by tag. Sends one extra request per object.
    #[arg(long, value_name = "NAME=REGEX", value_parser = parse_name_regex)]
    tags: Vec<(String, Regex)>,
    /// Match objects by header or metadata. Sends one extra request per object.
    #[arg(long, value_name = "NAME=REGEX", value_parser = parse_name_regex)]
    metadata: Vec<(String, Regex)>,
    /// Search all object versions.
    #[arg(long)]
    versions: bool,
    /// Match entries larger than SIZE, such as 5MiB.
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    larger: Option<u64>,
    /// Match entries smaller than SIZE.
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    smaller: Option<u64>,
    /// Maximum folder depth to search.
    #[arg(long, value_name = "FOLDERS")]
    maxdepth: Option<usize>,
    #[command(flatten)]
    age: AgeFilter,
    /// Print TEXT for each match, substituting {} (the path), {base}, {dir}, {size}, {time},
    /// {version} and {url}.
    #[arg(long, value_name = "TEXT")]
    print: Option<String>,
    /// End each match with a null byte instead of a line break, and escape nothing, for `xargs -0`.
    #[arg(long, conflicts_with = "exec")]
    print0: bool,
    /// Run COMMAND for each match, with the same substitutions as --print.
    #[arg(long, value_name = "COMMAND")]
    exec: Option<String>,
    /// Keep polling for new or changed entries.
    #[arg(long)]
    watch: bool,
    /// ALIAS/BUCKET/FOLDER, or a directory.
    #[arg(value_name = "PATH")]
    folder: String,
}

/// The path, modification time and ETag of the entries seen by a scan.
type SeenEntries = BTreeSet<(String, Timestamp, String)>;

impl FindArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        let (mut seen, failed) = self.scan(session, &SeenEntries::new()).await?;
        if self.watch {
            loop {
                sleep(WATCH_INTERVAL).await;
                (seen, _) = self.scan(session, &seen).await?;
            }
        }
        match failed {
            0 => Ok(()),
            failed => Err(Error::PartialFailure(failed)),
        }
    }

    /// Handles every match that is not in `previous`. Returns the entries seen (only with
    /// `--watch`) and the number of failed `--exec` commands.
    async fn scan(
        &self,
        session: &Session,
        previous: &SeenEntries,
    ) -> Result<(SeenEntries, usize), Error> {
        let folder = session.parse_location(&self.folder);
        let now = now();
        let mut seen = SeenEntries::new();
        let mut failed = 0;
        for root in search_roots(session, &folder).await? {
            let mode = if self.versions {
                ListMode::Versions
            } else {
                ListMode::Objects
            };
            let mut list = session.list_with_mode(&root, mode, Depth::Recursive)?;
            while let Some(entry) = list.next().await? {
                if !self.matches_entry(&entry) || !self.age.matches(entry.modified, now) {
                    continue;
                }
                let location = root.join(&entry.name)?;
                let fingerprint = (location.to_string(), entry.modified, entry.etag.clone());
                if !previous.contains(&fingerprint)
                    && self.matches_metadata(session, &location, &entry).await?
                {
                    failed += usize::from(!self.handle_match(session, &location, &entry).await?);
                }
                seen.extend(self.watch.then_some(fingerprint));
            }
        }
        Ok((seen, failed))
    }

    /// Prints a match or runs `--exec` on it. Returns whether that succeeded.
    async fn handle_match(
        &self,
        session: &Session,
        location: &Location,
        entry: &ListEntry,
    ) -> Result<bool, Error> {
        let text = self.exec.as_ref().or(self.print.as_ref());
        let url = match location {
            Location::Remote(location) if text.is_some_and(|text| has_url_placeholder(text)) => {
                share::presign_download(session, location, version_id(entry), share::MAX_LIFETIME)
                    .await?
            }
            _ => String::new(),
        };
        let location = location.to_string();
        let expand = |text: &str| expand_template(text, &location, &url, entry);
        let line = match (&self.exec, &self.print, version_id(entry)) {
            (Some(command), ..) => return execute(command, expand),
            (None, Some(text), _) if self.print0 => expand(text),
            (None, Some(text), _) => {
                Vec::from_iter(text.split('\n').map(|line| one_line(expand(line)))).join("\n")
            }
            (None, None, Some(version)) => format!("{location} ({version})"),
            (None, None, None) => location.clone(),
        };
        if self.print0 && !session.output.json {
            return session.output.print_with_null(line).map(|()| true);
        }
        let record = json!({
            "type": "file", "key": location, "size": entry.size, "lastModified": s3_types::iso8601(entry.modified), "etag": entry.etag,
            "versionId": version_id(entry),
        });
        session.output.print(record, line).map(|()| true)
    }

    /// Applies the `--tags` and `--metadata` filters.
    async fn matches_metadata(
        &self,
        session: &Session,
        location: &Location,
        entry: &ListEntry,
    ) -> Result<bool, Error> {
        let (Location::Remote(location), false) = (location, entry.is_delete_marker()) else {
            return Ok(self.tags.is_empty() && self.metadata.is_empty());
        };
        let client = session.client(&location.alias)?;
        if !self.tags.is_empty() {
            let tags = tags::read(&client, location, version_id(entry)).await?;
            let has_tag = |(tag_name, regex): &(String, Regex)| {
                let tag = tags.pairs().iter().find(|(name, _)| name == tag_name);
                value_matches(regex, tag.map(|(_, value)| value.as_str()))
            };
            if !self.tags.iter().all(has_tag) {
                return Ok(false);
            }
        }
        if self.metadata.is_empty() {
            return Ok(true);
        }
        let object = RemoteObject::stat(
            client,
            location.clone(),
            version_id(entry).map(str::to_owned),
        )
        .await?;
        let header =
            |name: &str| str::from_utf8(object.head.as_ref()?.headers.get(name)?.as_bytes()).ok();
        let value = |name: &str| header(&format!("x-amz-meta-{name}")).or_else(|| header(name));
        Ok(self
            .metadata
            .iter()
            .all(|(name, regex)| value_matches(regex, value(name))))
    }

    fn matches_entry(&self, entry: &ListEntry) -> bool {
        let glob = |pattern: &Option<String>, text| {
            pattern
                .as_deref()
                .is_none_or(|pattern| name_matches(pattern, text))
        };
        let name = base_name(&entry.name);
        glob(&self.name, name)
            && self.regex.as_ref().is_none_or(|regex| {
                regex.is_match(&entry.name) || regex.is_match(&compose(&entry.name))
            })
            && glob(&self.path, &entry.name)
            && self.ignore.as_deref().is_none_or(|pattern| {
                !name_matches(pattern, name) && !name_matches(pattern, &entry.name)
            })
            && self.larger.is_none_or(|min| entry.size > min)
            && self.smaller.is_none_or(|max| entry.size < max)
            && self
                .maxdepth
                .is_none_or(|max| entry.name.matches('/').count() < max)
    }
}

/// Matches a wildcard pattern, whichever way it and the name encode their accents.
fn name_matches(pattern: &str, name: &str) -> bool {
    let is_ascii = pattern.is_ascii() && name.is_ascii();
    glob_matches(pattern, name) || !is_ascii && glob_matches(&compose(pattern), &compose(name))
}

/// Joins letters and their accents, which macOS separates in file names.
fn compose(text: &str) -> String {
    text.nfc().collect()
}

/// Parses `NAME=REGEX`.
fn parse_name_regex(text: &str) -> Result<(String, Regex), String> {
    let (name, text) = text.split_once('=').ok_or("expected NAME=REGEX")?;
    Ok((
        name.to_owned(),
        Regex::new(text).map_err(|error| error.to_string())?,
    ))
}

/// Returns whether `value` matches. An empty expression matches only a missing or empty value.
fn value_matches(regex: &Regex, value: Option<&str>) -> bool {
    match regex.as_str() {
        "" => value.is_none_or(str::is_empty),
        _ => value.is_some_and(|value| regex.is_match(value)),
    }
}

fn version_id(entry: &ListEntry) -> Option<&str> {
    entry.version.as_ref().map(|version| version.id.as_str())
}

/// Returns the folders to list: every bucket for a bare alias, and otherwise `folder` itself.
async fn search_roots(session: &Session, folder: &Location) -> Result<Vec<Location>, Error> {
    match folder {
        Location::Remote(remote) if remote.bucket.is_empty() => {
            let client = session.client(&remote.alias)?;
            let buckets = client.list_buckets().await?;
            buckets.iter().map(|(name, _)| folder.join(name)).collect()
        }
        _ => Ok(vec![folder.clone()]),
    }
}

/// Substitutes placeholders in a single pass, since names may themselves contain braces. Quoted
/// placeholders such as `{"base"}` produce JSON strings.
fn expand_template(text: &str, path: &str, url: &str, entry: &ListEntry) -> String {
    let base = base_name(path);
    let value = |name: &str| {
        Some(match name {
            "" => path.to_owned(),
            "base" => base.to_owned(),
            "dir" => path
                .strip_suffix(base)
                .unwrap_or(path)
                .trim_end_matches('/')
                .to_owned(),
            "size" => format_size(entry.size),
            "time" => format_time(entry.modified),
            "url" => url.to_owned(),
            "version" => version_id(entry).unwrap_or_default().to_owned(),
            _ => return None,
        })
    };
    let expand = |segment: &str| {
        let (name, rest) = segment.split_once('}')?;
        let value = match name
            .strip_prefix('"')
            .and_then(|name| name.strip_suffix('"'))
        {
            Some(name) => json!(value(name)?).to_string(),
            None => value(name)?,
        };
        Some(value + rest)
    };
    let mut segments = text.split('{');
    let first = segments.next().unwrap_or_default().to_owned();
    segments.fold(first, |output, segment| {
        output + &expand(segment).unwrap_or_else(|| format!("{{{segment}"))
    })
}

/// Returns whether a template contains `{url}`, with any quoting.
fn has_url_placeholder(text: &str) -> bool {
    text.replace(['"', '\'', '\\'], "").contains("{url}")
}

/// Runs an `--exec` command. It is split into arguments before substitution, so that an object name
/// cannot inject arguments or commands.
fn execute(command: &str, expand: impl Fn(&str) -> String) -> Result<bool, Error> {
    let invalid = || {
        Error::Usage(format!(
            "invalid command `{command}`: it is empty or has an unclosed quote"
        ))
    };
    let words = shlex::split(command).ok_or_else(invalid)?;
    let mut words = words.iter().map(|word| expand(word));
    let program = words.next().ok_or_else(invalid)?;
    let status = Process::new(&program).args(words).status();
    Ok(status.map_err(Error::file(program.as_ref()))?.success())
}

/// Parses a size such as `5MiB`, `1.5G` or `5` into bytes. Units without an `i` are decimal.
pub(crate) fn parse_size(text: &str) -> Result<u64, String> {
    types::parse_size(&text.replace(' ', ""))
        .ok_or_else(|| "expected a size such as 500, 64k or 5MiB".to_owned())
}

/// Arguments of `du`.
#[derive(Args)]
pub(crate) struct DuArgs {
    /// Print folder totals down to this depth, where 1 is the path itself.
    #[arg(short, long, default_value_t = 0)]
    depth: usize,
    /// Print a total for every subfolder.
    #[arg(short, long)]
    recursive: bool,
    #[command(flatten)]
    history: VersionArgs,
    #[command(flatten)]
    ranking: RankingArgs,
    /// ALIAS, ALIAS/BUCKET/FOLDER, or directories.
    #[arg(value_name = "PATH", required = true)]
    paths: Vec<String>,
}

impl DuArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        if self.ranking.is_requested() {
            let rank = async |path: &str| self.ranking.run(session, path).await;
            return session.for_each(&self.paths, rank).await;
        }
        let depth = if self.recursive {
            usize::MAX
        } else {
            self.depth.saturating_sub(1)
        };
        let summarize = async |path: &str| {
            let folder = session.parse_location(path);
            for root in search_roots(session, &folder).await? {
                // Bytes and object count per folder.
                let mut totals: BTreeMap<String, (u64, u64)> =
                    BTreeMap::from([(String::new(), (0, 0))]);
                let mut list =
                    session.list_with_mode(&root, self.history.list_mode(), Depth::Recursive)?;
                while let Some(entry) = list.next().await? {
                    let folders = entry
                        .name
                        .match_indices('/')
                        .map(|(end, _)| &entry.name[..end]);
                    for folder in std::iter::once("").chain(folders.take(depth)) {
                        let sum = totals.entry(folder.to_owned()).or_default();
                        *sum = (
                            sum.0 + entry.size,
                            sum.1 + u64::from(!entry.is_delete_marker()),
                        );
                    }
                }
                self.print_totals(session, &root, &totals)?;
            }
            Ok(())
        };
        session.for_each(&self.paths, summarize).await
    }

    /// Prints the totals, with subfolders before their parent.
    fn print_totals(
        &self,
        session: &Session,
        root: &Location,
        totals: &BTreeMap<String, (u64, u64)>,
    ) -> Result<(), Error> {
        let root = match root {
            Location::Remote(remote) => {
                [remote.bucket.as_str(), remote.key.trim_end_matches('/')].join("/")
            }
            Location::Local(path) => path.display().to_string(),
        };
        for (folder, (sum, count)) in totals.iter().rev() {
            let name = format!("{}/{folder}", root.trim_end_matches('/'));
            let name = name.trim_end_matches('/');
            let record = json!({ "prefix": name, "size": sum, "objects": count, "isVersions": self.history.versions });
            let unit = if self.history.versions {
                "versions"
            } else {
                "objects"
            };
            session.output.print(
                record,
                format!("{}\t{count} {unit}\t{name}", format_size(*sum)),
            )?;
        }
        Ok(())
    }
}

/// Arguments of `tree`.
#[derive(Args)]
pub(crate) struct TreeArgs {
    /// Include files and objects.
    #[arg(short, long)]
    files: bool,
    /// Maximum folder depth to show.
    #[arg(short, long, value_name = "FOLDERS", default_value_t = usize::MAX, hide_default_value = true)]
    depth: usize,
    #[command(flatten)]
    when: RewindArgs,
    /// ALIAS, ALIAS/BUCKET/FOLDER, or directories.
    #[arg(value_name = "PATH", required = true)]
    paths: Vec<String>,
}

impl TreeArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        let print = async |path: &str| self.print_tree(session, path).await;
        session.for_each(&self.paths, print).await
    }

    async fn print_tree(&self, session: &Session, path: &str) -> Result<(), Error> {
        if session.output.json {
            return LsArgs::for_tree(path.to_owned(), self.when)
                .run(session)
                .await;
        }
        let root = session.parse_location(path);
        let line = session.output.bold(one_line(&root));
        // Entries left to print, each with its line and the indentation of its children.
        let mut stack = vec![(root, line, String::new(), 0, EntryKind::Folder)];
        while let Some((location, line, indent, depth, kind)) = stack.pop() {
            session.output.print_line(line)?;
            if kind == EntryKind::File || depth == self.depth {
                continue;
            }
            let mut entries = Vec::new();
            if let Location::Remote(server) = &location
                && server.bucket.is_empty()
            {
                let buckets = session.client(&server.alias)?.list_buckets().await?;
                entries.extend(buckets.into_iter().map(|(name, _)| ListEntry {
                    name,
                    kind: EntryKind::Folder,
                    ..ListEntry::default()
                }));
            } else {
                let mut list =
                    session.list_with_mode(&location, self.when.list_mode(), Depth::Shallow)?;
                while let Some(entry) = list.next().await? {
                    if entry.kind == EntryKind::Folder || self.files {
                        entries.push(entry);
                    }
                }
            }
            for (from_end, entry) in entries.into_iter().rev().enumerate() {
                let (branch, child_indent) = if from_end == 0 {
                    ("└─", "   ")
                } else {
                    ("├─", "│  ")
                };
                let line = format!("{indent}{branch} {}", one_line(base_name(&entry.name)));
                stack.push((
                    location.join(&entry.name)?,
                    line,
                    format!("{indent}{child_indent}"),
                    depth + 1,
                    entry.kind,
                ));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn substituted_name_stays_one_argument() {
        let entry = ListEntry::default();
        let for_path = |for_path: &'static str| {
            let entry = &entry;
            move |text: &str| expand_template(text, for_path, "link", entry)
        };
        for (text, path, expected) in [
            (
                "{base} in {dir}: {}",
                "a/b/c; rm",
                "c; rm in a/b: a/b/c; rm",
            ),
            ("{base} {url} {x} {", "a/{}{size}", "{}{size} link {x} {"),
            (r#"{""} {"base"}"#, "a/b c", r#""a/b c" "b c""#),
        ] {
            assert_eq!(for_path(path)(text), expected);
        }
        assert!(!execute("test -e '{}'", for_path("/no; true")).unwrap());
        assert!(execute("test '{}' = 'a b'", for_path("a b")).unwrap());
        assert!(execute("'", for_path("a")).is_err());
    }

    #[test]
    fn only_url_placeholder_needs_presigning() {
        assert!(!has_url_placeholder("curl --url {}"));
        for text in ["curl {url}", r#"{"url"}"#, r#"echo {\"url\"}"#] {
            assert!(has_url_placeholder(text), "{text}");
        }
    }
}
