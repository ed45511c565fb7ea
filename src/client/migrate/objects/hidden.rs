//! Finds the keys that MinIO omits from listings.
//!
//! MinIO stores the object `a` as a directory, and its listings do not descend into that. While `a`
//! exists, `a/b` can be read but not listed, not even with the prefix `a/`. The admin API's
//! `inspect-data` matches a glob pattern against the drives, and so reveals such keys.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Cursor;

use admin_types::routes::Inspect;
use auth::decrypt_with_one_time_key;
use s3_client::{Error, S3Client};
use zip::ZipArchive;

/// How many keys one pattern covers at most. This bounds memory and the duration of a request.
const RUN_LEN_MAX: usize = 20_000;
/// The size limit of a response, which has each hidden object's metadata file from each drive.
const RESPONSE_LEN_MAX: usize = 32 << 20;
const METADATA_FILE: &str = "/xl.meta";
/// MinIO's `**` matches no path with a backslash. Such paths are searched to this depth.
const BACKSLASH_DEPTH_MAX: usize = 8;

/// Turns the keys of a listing into few glob patterns that match their directories, but no folder.
#[derive(Default)]
pub(super) struct PatternBuilder {
    /// The key before `run`.
    previous: String,
    /// Consecutive keys of one folder.
    run: Vec<String>,
}

impl PatternBuilder {
    /// Takes the next key, or `None` at the end. Returns the patterns of the run that it ends.
    pub(super) fn push(&mut self, key: Option<&str>) -> Vec<String> {
        let is_same_folder = self.run.last().map(|last| folder(last)) == key.map(folder);
        let mut patterns = Vec::new();
        if !is_same_folder || self.run.len() == RUN_LEN_MAX {
            patterns = self.patterns(key.unwrap_or_default());
            self.previous = self.run.pop().unwrap_or_default();
            self.run.clear();
        }
        self.run.extend(key.map(str::to_owned));
        patterns
    }

    /// Covers each key with its shortest prefix that the keys around the run do not have.
    fn patterns(&self, next: &str) -> Vec<String> {
        let mut patterns = Vec::new();
        let mut by_stem: BTreeMap<&str, Vec<(char, &str)>> = BTreeMap::new();
        // A key that ends with a slash has a directory of another name, which hides nothing.
        for key in self.run.iter().filter(|key| !key.ends_with('/')) {
            let shared = common_len(key, &self.previous).max(common_len(key, next));
            let (stem, rest) = key.split_at(shared.max(folder(key).len()));
            match rest.chars().next() {
                Some(symbol) => by_stem.entry(stem).or_default().push((symbol, key)),
                None => patterns.push(escape(key)),
            }
        }
        for (stem, keys) in by_stem {
            let symbols: BTreeSet<char> = keys.iter().map(|(symbol, _)| *symbol).collect();
            patterns.push(match keys[..] {
                // An exact name spares the server from reading the folder.
                [(_, key)] => escape(key),
                _ => format!("{}[{}]*", escape(stem), escape_with(symbols, "]^-\\*")),
            });
        }
        patterns
    }
}

/// Returns the key up to and including its last slash.
fn folder(key: &str) -> &str {
    &key[..key.rfind('/').map_or(0, |slash| slash + 1)]
}

/// Returns the length in bytes of the characters that `a` and `b` start with.
fn common_len(a: &str, b: &str) -> usize {
    let common = a.chars().zip(b.chars()).take_while(|(a, b)| a == b);
    common.map(|(symbol, _)| symbol.len_utf8()).sum()
}

fn escape(text: &str) -> String {
    escape_with(text.chars(), "*?[\\")
}

fn escape_with(symbols: impl IntoIterator<Item = char>, special: &str) -> String {
    let escaped = |symbol| {
        special
            .contains(symbol)
            .then_some('\\')
            .into_iter()
            .chain([symbol])
    };
    symbols.into_iter().flat_map(escaped).collect()
}

/// Returns the keys that are stored below the objects that `pattern` matches.
pub(super) async fn find_below(
    client: &S3Client,
    bucket: &str,
    pattern: &str,
    has_backslashes: bool,
) -> Result<BTreeSet<String>, Error> {
    let levels = (1..=BACKSLASH_DEPTH_MAX)
        .filter(|_| has_backslashes)
        .map(|depth| "/*".repeat(depth));
    let mut keys = BTreeSet::new();
    for below in Vec::from_iter(levels.chain(["/*/**".to_owned()])) {
        let archive = inspect(client, bucket, &format!("{pattern}{below}{METADATA_FILE}")).await?;
        let names: Result<Vec<_>, _> = archive.file_names().collect();
        let names = names.map_err(|_| invalid_response(client))?;
        let paths = Vec::from_iter(names.iter().map(AsRef::as_ref));
        keys.extend(keys_of(&paths, bucket).ok_or_else(|| invalid_response(client))?);
    }
    Ok(keys)
}

/// Returns whether a drive has the metadata file of a key, as far as the server reveals it.
pub(super) async fn is_on_drives(
    client: &S3Client,
    bucket: &str,
    key: &str,
) -> Result<bool, Error> {
    let directory = key
        .strip_suffix('/')
        .map_or(key.to_owned(), |name| format!("{name}__XLDIR__"));
    match inspect(
        client,
        bucket,
        &format!("{}{METADATA_FILE}", escape(&directory)),
    )
    .await
    {
        Err(error) if !error.is_retryable() => Ok(false),
        archive => Ok(archive?
            .file_names_raw()
            .any(|name| name.ends_with(METADATA_FILE.as_bytes()))),
    }
}

/// Returns the checksum and the time of each drive's format file, as far as the server reveals them.
pub(crate) async fn format_times(client: &S3Client) -> Result<Vec<String>, Error> {
    let mut archive = match inspect(client, ".minio.sys", "format.json").await {
        Err(error) if !error.is_retryable() => return Ok(Vec::new()),
        archive => archive?,
    };
    let indices = 0..archive.len();
    let describe = |index| {
        let file = archive
            .by_index_raw(index)
            .ok()
            .filter(|file| file.name_raw().ends_with(b"/format.json"))?;
        Some(format!("{:08x} {}", file.crc32(), file.last_modified()?))
    };
    Ok(indices.filter_map(describe).collect())
}

/// Returns the files of all drives that match a glob pattern.
async fn inspect(
    client: &S3Client,
    volume: &str,
    pattern: &str,
) -> Result<ZipArchive<Cursor<Vec<u8>>>, Error> {
    let (bucket, key) = (volume.to_owned(), pattern.to_owned());
    let call = client.call(Inspect { bucket, key });
    let body = call.response_len_max(RESPONSE_LEN_MAX).await?;
    let parse = || {
        // A format version and the key precede the encrypted archive.
        let (key, ciphertext) = body.strip_prefix(&[1])?.split_first_chunk()?;
        ZipArchive::new(Cursor::new(
            decrypt_with_one_time_key(key, ciphertext)?.to_vec(),
        ))
        .ok()
    };
    parse().ok_or_else(|| invalid_response(client))
}

fn invalid_response(client: &S3Client) -> Error {
    Error::InvalidResponse(format!("{}: inspect-data", client.name()))
}

/// Converts the paths in an archive to keys. Returns `None` if one is not in the bucket.
fn keys_of(paths: &[&str], bucket: &str) -> Option<BTreeSet<String>> {
    let drives = paths
        .iter()
        .filter_map(|path| path.strip_suffix(".minio.sys/format.json"));
    let roots: Vec<String> = drives.map(|drive| format!("{drive}{bucket}/")).collect();
    let directories = paths
        .iter()
        .filter_map(|path| path.strip_suffix(METADATA_FILE));
    directories
        .map(|directory| {
            let key = roots.iter().find_map(|root| directory.strip_prefix(root))?;
            Some(
                key.strip_suffix("__XLDIR__")
                    .map_or(key.to_owned(), |name| format!("{name}/")),
            )
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn patterns(keys: &str) -> String {
        let mut builder = PatternBuilder::default();
        let keys = keys.split(' ').map(Some).chain([None]);
        Vec::from_iter(keys.flat_map(|key| builder.push(key))).join(" ")
    }

    #[test]
    fn patterns_cover_objects_but_no_folder() {
        for (keys, expected) in [
            ("d/ d/a1 d/a2 d/b", "d/[ab]*"),
            ("a1 a2 la lb logs/x m n", "[a]* l[ab]* logs/x [mn]*"),
            ("a a/b", "a a/b"),
            ("ä* ä-/x", "ä\\* ä-/x"),
            ("[/* [/- [/^", "\\[/[\\*\\-\\^]*"),
        ] {
            assert_eq!(patterns(keys), expected);
        }
    }

    #[test]
    fn drive_may_have_the_name_of_the_bucket() {
        let paths = [
            "h:1/data/data/a/b/xl.meta",
            "h:1/data/data/a/c__XLDIR__/xl.meta",
            "h:1/data/.minio.sys/format.json",
        ];
        assert_eq!(
            Vec::from_iter(keys_of(&paths, "data").unwrap()),
            ["a/b", "a/c/"]
        );
        assert_eq!(keys_of(&paths, "other"), None);
    }
}
