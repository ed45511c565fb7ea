//! `find`, `du` and `tree`: what is in a folder, by name, by size, by structure.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command as Process;

use clap::Args;
use regex_lite::Regex;
use serde_json::json;
use tokio::time::sleep;
use types::Timestamp;

use crate::commands::ls::Ls;
use crate::commands::{Age, History, WATCH_EVERY, When, share};
use crate::compare::matches;
use crate::error::Error;
use crate::flow::Object;
use crate::list::{Depth, Found, Kind, Of};
use crate::place::{Place, last_name};
use crate::say::{size, time};
use crate::server::now;
use crate::session::Session;
use crate::tags;

/// Finds objects and files.
#[derive(Args)]
pub(crate) struct Find {
    /// Called like this: `*.jpg`.
    #[arg(long, value_name = "PATTERN")]
    name: Option<String>,
    /// With a path like this: `*/2026/*`.
    #[arg(long, value_name = "PATTERN")]
    path: Option<String>,
    /// Not called like this.
    #[arg(long, value_name = "PATTERN")]
    ignore: Option<String>,
    /// With a path that this regular expression fits.
    #[arg(long)]
    regex: Option<Regex>,
    /// With such a tag. It takes a request for each object.
    #[arg(long, value_name = "NAME=REGEX", value_parser = named)]
    tags: Vec<(String, Regex)>,
    /// With such a header or metadata. Likewise.
    #[arg(long, value_name = "NAME=REGEX", value_parser = named)]
    metadata: Vec<(String, Regex)>,
    /// Among all versions.
    #[arg(long)]
    versions: bool,
    /// Larger than this, such as 5MiB.
    #[arg(long, value_name = "SIZE", value_parser = bytes)]
    larger: Option<u64>,
    /// Smaller than this.
    #[arg(long, value_name = "SIZE", value_parser = bytes)]
    smaller: Option<u64>,
    /// No deeper than this many folders.
    #[arg(long, value_name = "FOLDERS")]
    maxdepth: Option<usize>,
    #[command(flatten)]
    age: Age,
    /// Print this for each: {} is its path, and {base}, {dir}, {size}, {time}, {version} and {url} are what they say.
    #[arg(long, value_name = "TEXT")]
    print: Option<String>,
    /// Run this for each, with the same words.
    #[arg(long, value_name = "COMMAND")]
    exec: Option<String>,
    /// Look again and again, for what is new.
    #[arg(long)]
    watch: bool,
    /// ALIAS/BUCKET/FOLDER, or a directory.
    #[arg(value_name = "PATH")]
    folder: String,
}

/// What a look has met: paths, each with its time and entity tag.
type Met = BTreeSet<(String, Timestamp, String)>;

impl Find {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        let (mut met, failed) = self.look(session, &Met::new()).await?;
        if self.watch {
            loop {
                sleep(WATCH_EVERY).await;
                (met, _) = self.look(session, &met).await?;
            }
        }
        match failed {
            0 => Ok(()),
            failed => Err(Error::Incomplete(failed)),
        }
    }

    /// Tells what fits and was not met before. Says what it met, if it is to look again, and how many commands failed.
    async fn look(&self, session: &Session, before: &Met) -> Result<(Met, usize), Error> {
        let (folder, now) = (session.place(&self.folder), now());
        let (mut met, mut failed) = (Met::new(), 0);
        for top in tops(session, &folder).await? {
            let of = if self.versions {
                Of::Versions
            } else {
                Of::Objects
            };
            let mut list = session.list_of(&top, of, Depth::Everything)?;
            while let Some(found) = list.next().await? {
                if !self.fits(&found) || !self.age.fits(found.modified, now) {
                    continue;
                }
                let at = top.join(&found.name)?;
                let mark = (at.to_string(), found.modified, found.etag.clone());
                if !before.contains(&mark) && self.is_marked(session, &at, &found).await? {
                    failed += usize::from(!self.tell(session, &at, &found).await?);
                }
                met.extend(self.watch.then_some(mark));
            }
        }
        Ok((met, failed))
    }

    /// Prints it, or runs the command. Whether that succeeded.
    async fn tell(&self, session: &Session, at: &Place, found: &Found) -> Result<bool, Error> {
        let text = self.exec.as_ref().or(self.print.as_ref());
        let url = match at {
            Place::Remote(at) if text.is_some_and(|text| text.contains("url")) => {
                share::link(session, at, version(found), share::LIFETIME_MAX).await?
            }
            _ => String::new(),
        };
        let at = at.to_string();
        let fill = |text: &str| filled(text, (&at, &url), found);
        let line = match (&self.exec, &self.print, version(found)) {
            (Some(command), ..) => return execute(command, fill),
            (None, Some(text), _) => fill(text),
            (None, None, Some(version)) => format!("{at} ({version})"),
            (None, None, None) => at.clone(),
        };
        let record = json!({
            "type": "file", "key": at, "size": found.size, "lastModified": s3wire::iso8601(found.modified), "etag": found.etag,
            "versionId": version(found),
        });
        session.say.tell(record, line).map(|()| true)
    }

    /// Whether it has the tags and metadata that are asked for.
    async fn is_marked(&self, session: &Session, at: &Place, found: &Found) -> Result<bool, Error> {
        let (Place::Remote(at), false) = (at, found.is_marker()) else {
            return Ok(self.tags.is_empty() && self.metadata.is_empty());
        };
        let server = session.server(&at.alias)?;
        if !self.tags.is_empty() {
            let tags = tags::read(&server, at, version(found)).await?;
            let fits = |(wanted, like): &(String, Regex)| {
                let tag = tags.pairs().iter().find(|(name, _)| name == wanted);
                has(like, tag.map(|(_, value)| value.as_str()))
            };
            if !self.tags.iter().all(fits) {
                return Ok(false);
            }
        }
        if self.metadata.is_empty() {
            return Ok(true);
        }
        let object = Object::find(server, at.clone(), version(found).map(str::to_owned)).await?;
        let header =
            |name: &str| str::from_utf8(object.head.as_ref()?.headers.get(name)?.as_bytes()).ok();
        let value = |name: &str| header(&format!("x-amz-meta-{name}")).or_else(|| header(name));
        Ok(self
            .metadata
            .iter()
            .all(|(name, like)| has(like, value(name))))
    }

    fn fits(&self, found: &Found) -> bool {
        let like = |pattern: &Option<String>, text| {
            pattern
                .as_deref()
                .is_none_or(|pattern| matches(pattern, text))
        };
        let name = last_name(&found.name);
        like(&self.name, name)
            && self
                .regex
                .as_ref()
                .is_none_or(|regex| regex.is_match(&found.name))
            && like(&self.path, &found.name)
            && self
                .ignore
                .as_deref()
                .is_none_or(|pattern| !matches(pattern, name) && !matches(pattern, &found.name))
            && self.larger.is_none_or(|least| found.size > least)
            && self.smaller.is_none_or(|most| found.size < most)
            && self
                .maxdepth
                .is_none_or(|most| found.name.matches('/').count() < most)
    }
}

/// Reads `NAME=REGEX`.
fn named(text: &str) -> Result<(String, Regex), String> {
    let (name, text) = text.split_once('=').ok_or("it must be like NAME=REGEX")?;
    Ok((
        name.to_owned(),
        Regex::new(text).map_err(|error| error.to_string())?,
    ))
}

/// Whether a value is as wanted. An empty expression asks that there is none.
fn has(like: &Regex, value: Option<&str>) -> bool {
    match like.as_str() {
        "" => value.is_none_or(str::is_empty),
        _ => value.is_some_and(|value| like.is_match(value)),
    }
}

fn version(found: &Found) -> Option<&str> {
    found.version.as_ref().map(|version| version.id.as_str())
}

/// The folder itself, or all buckets of a server.
async fn tops(session: &Session, folder: &Place) -> Result<Vec<Place>, Error> {
    match folder {
        Place::Remote(remote) if remote.bucket.is_empty() => {
            let server = session.server(&remote.alias)?;
            let buckets = crate::buckets::all(&server).await?;
            buckets.iter().map(|(name, _)| folder.join(name)).collect()
        }
        _ => Ok(vec![folder.clone()]),
    }
}

/// Puts what was found into a text, once: a name may have braces, too. `{"base"}` and the like are put in quotes.
fn filled(text: &str, (at, url): (&str, &str), found: &Found) -> String {
    let base = last_name(at);
    let value = |word: &str| {
        Some(match word {
            "" => at.to_owned(),
            "base" => base.to_owned(),
            "dir" => at
                .strip_suffix(base)
                .unwrap_or(at)
                .trim_end_matches('/')
                .to_owned(),
            "size" => size(found.size),
            "time" => time(found.modified),
            "url" => url.to_owned(),
            "version" => version(found).unwrap_or_default().to_owned(),
            _ => return None,
        })
    };
    let fill = |piece: &str| {
        let (word, rest) = piece.split_once('}')?;
        let value = match word
            .strip_prefix('"')
            .and_then(|word| word.strip_suffix('"'))
        {
            Some(word) => json!(value(word)?).to_string(),
            None => value(word)?,
        };
        Some(value + rest)
    };
    let mut pieces = text.split('{');
    let first = pieces.next().unwrap_or_default().to_owned();
    pieces.fold(first, |all, piece| {
        all + &fill(piece).unwrap_or_else(|| format!("{{{piece}"))
    })
}

/// Runs a command. Its words are told apart before names are put in: no name can become two, or a command.
fn execute(command: &str, fill: impl Fn(&str) -> String) -> Result<bool, Error> {
    let wrong = || Error::Usage(format!("`{command}` is no command: a quote is missing"));
    let words = shlex::split(command).ok_or_else(wrong)?;
    let mut words = words.iter().map(|word| fill(word));
    let program = words.next().ok_or_else(wrong)?;
    let ended = Process::new(&program).args(words).status();
    Ok(ended.map_err(Error::file(program.as_ref()))?.success())
}

/// Reads `5MiB`, `1.5G` or `5`. Units without an `i` are those of ten.
pub(crate) fn bytes(text: &str) -> Result<u64, String> {
    let wrong = || "it must be like 500, 64k or 5MiB".to_owned();
    let digits = text
        .find(|c: char| !c.is_ascii_digit() && c != '.')
        .unwrap_or(text.len());
    let (count, unit) = text.split_at(digits);
    let unit = unit.to_ascii_lowercase();
    let unit = unit.strip_suffix('b').unwrap_or(&unit);
    let (base, power) = match (unit.strip_suffix('i'), unit) {
        (Some(unit), _) if !unit.is_empty() => (1024_u64, unit),
        (_, unit) => (1000, unit),
    };
    let power = ["", "k", "m", "g", "t", "p"]
        .iter()
        .position(|name| *name == power)
        .ok_or_else(wrong)?;
    let power = base.checked_pow(u32::try_from(power).map_err(|_| wrong())?);
    let (whole, fraction) = count.split_once('.').unwrap_or((count, ""));
    let exact = || {
        let digits: u128 = format!("{whole}{fraction}").parse().ok()?;
        let scale = 10_u128.checked_pow(fraction.len().try_into().ok()?)?;
        u64::try_from(digits.checked_mul(power?.into())? / scale).ok()
    };
    exact().ok_or_else(wrong)
}

/// Says how much there is.
#[derive(Args)]
pub(crate) struct Du {
    /// Also of each folder, so many levels down; the first is the path itself.
    #[arg(short, long, default_value_t = 0)]
    depth: usize,
    /// Also of each folder.
    #[arg(short, long)]
    recursive: bool,
    #[command(flatten)]
    history: History,
    /// ALIAS, ALIAS/BUCKET/FOLDER, or directories.
    #[arg(value_name = "PATH", required = true)]
    paths: Vec<String>,
}

impl Du {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        let depth = if self.recursive {
            usize::MAX
        } else {
            self.depth.saturating_sub(1)
        };
        for path in &self.paths {
            let folder = session.place(path);
            for top in tops(session, &folder).await? {
                // By folder: how many bytes, and how many objects.
                let mut sums: BTreeMap<String, (u64, u64)> =
                    BTreeMap::from([(String::new(), (0, 0))]);
                let mut list = session.list_of(&top, self.history.of(), Depth::Everything)?;
                while let Some(found) = list.next().await? {
                    let folders = found
                        .name
                        .match_indices('/')
                        .map(|(at, _)| &found.name[..at]);
                    for folder in std::iter::once("").chain(folders.take(depth)) {
                        let sum = sums.entry(folder.to_owned()).or_default();
                        *sum = (sum.0 + found.size, sum.1 + u64::from(!found.is_marker()));
                    }
                }
                self.tell(session, &top, &sums)?;
            }
        }
        Ok(())
    }

    /// What is in a folder comes before it.
    fn tell(
        &self,
        session: &Session,
        top: &Place,
        sums: &BTreeMap<String, (u64, u64)>,
    ) -> Result<(), Error> {
        let top = match top {
            Place::Remote(remote) => {
                [remote.bucket.as_str(), remote.key.trim_end_matches('/')].join("/")
            }
            Place::Local(path) => path.display().to_string(),
        };
        for (folder, (sum, count)) in sums.iter().rev() {
            let name = format!("{}/{folder}", top.trim_end_matches('/'));
            let name = name.trim_end_matches('/');
            let record = json!({ "prefix": name, "size": sum, "objects": count, "isVersions": self.history.versions });
            let what = if self.history.versions {
                "versions"
            } else {
                "objects"
            };
            session
                .say
                .tell(record, format!("{}\t{count} {what}\t{name}", size(*sum)))?;
        }
        Ok(())
    }
}

/// Draws folders.
#[derive(Args)]
pub(crate) struct Tree {
    /// Also what is in them.
    #[arg(short, long)]
    files: bool,
    /// No deeper than this.
    #[arg(short, long, value_name = "FOLDERS", default_value_t = usize::MAX, hide_default_value = true)]
    depth: usize,
    #[command(flatten)]
    when: When,
    /// ALIAS/BUCKET/FOLDER, or a directory.
    #[arg(value_name = "PATH")]
    folder: String,
}

impl Tree {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        if session.say.json {
            return Ls::below(self.folder, self.when).run(session).await;
        }
        let top = session.place(&self.folder);
        let line = session.say.strong(&top);
        // What is left to draw, the next one last: with its line, and how what is in it is indented.
        let mut left = vec![(top, line, String::new(), 0, Kind::Folder)];
        while let Some((place, line, indent, depth, kind)) = left.pop() {
            session.say.line(line)?;
            if kind == Kind::File || depth == self.depth {
                continue;
            }
            let mut entries = Vec::new();
            let mut list = session.list_of(&place, self.when.of(), Depth::Folder)?;
            while let Some(found) = list.next().await? {
                if found.kind == Kind::Folder || self.files {
                    entries.push(found);
                }
            }
            for (from_end, found) in entries.into_iter().rev().enumerate() {
                let (branch, below) = if from_end == 0 {
                    ("└─", "   ")
                } else {
                    ("├─", "│  ")
                };
                let line = format!("{indent}{branch} {}", last_name(&found.name));
                left.push((
                    place.join(&found.name)?,
                    line,
                    format!("{indent}{below}"),
                    depth + 1,
                    found.kind,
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
    fn sizes_have_units_of_ten_or_two() {
        for bad in ["", "k", "5x", "5ii", "-1", "99999999p", ".", "1.2.3k"] {
            assert!(bytes(bad).is_err(), "{bad}");
        }
        for (text, size) in [
            ("5", 5),
            ("5B", 5),
            ("2k", 2000),
            ("2KiB", 2048),
            ("1mi", 1 << 20),
            ("1.5GiB", 3 << 29),
            ("3GB", 3_000_000_000),
        ] {
            assert_eq!(bytes(text), Ok(size), "{text}");
        }
    }

    #[test]
    fn a_name_stays_one_word() {
        let found = Found::default();
        let at = |at: &'static str| {
            let found = &found;
            move |text: &str| filled(text, (at, "link"), found)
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
            assert_eq!(at(path)(text), expected);
        }
        assert!(!execute("test -e '{}'", at("/no; true")).unwrap());
        assert!(execute("test '{}' = 'a b'", at("a b")).unwrap());
        assert!(execute("'", at("a")).is_err());
    }
}
