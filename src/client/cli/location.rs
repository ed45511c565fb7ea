//! Local and remote paths given on the command line.

use std::fmt;
use std::path::{Path, PathBuf};

use s3_client::{RemoteKey, S3Client};

use crate::error::Error;

/// An `ALIAS/BUCKET/KEY` path. An empty key denotes the bucket, and an empty bucket the server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RemotePath {
    pub(crate) alias: String,
    pub(crate) bucket: String,
    pub(crate) key: String,
}

/// A remote or local path.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Location {
    Remote(RemotePath),
    Local(PathBuf),
}

impl Location {
    /// Parses a path, which is remote if its first component is an alias. A leading `./` forces a
    /// local path.
    pub(crate) fn parse(text: &str, is_alias: impl Fn(&str) -> bool) -> Self {
        let (alias, rest) = text.split_once('/').unwrap_or((text, ""));
        if !is_alias(alias) {
            return Self::Local(PathBuf::from(text));
        }
        let (bucket, key) = rest.split_once('/').unwrap_or((rest, ""));
        Self::Remote(RemotePath {
            alias: alias.to_owned(),
            bucket: bucket.to_owned(),
            key: key.to_owned(),
        })
    }

    /// Returns whether the path is written as a folder. Servers and buckets always are.
    pub(crate) fn ends_with_slash(&self) -> bool {
        match self {
            Self::Remote(remote) => remote.key.is_empty() || remote.key.ends_with('/'),
            Self::Local(path) => path.to_string_lossy().ends_with('/'),
        }
    }

    /// Returns the path with a trailing slash.
    pub(crate) fn as_folder(&self) -> Self {
        match self {
            Self::Remote(remote) => Self::Remote(remote.join("")),
            Self::Local(path) => Self::Local(path.join("")),
        }
    }

    /// Fails if the entry `name` is inside a symlinked directory. Symbolic links are followed for
    /// reading, but not for removal.
    pub(crate) fn check_not_under_symlink(&self, name: &str) -> Result<(), Error> {
        let Self::Local(root) = self else {
            return Ok(());
        };
        let mut folders = name
            .match_indices('/')
            .filter_map(|(end, _)| name.get(..end));
        if folders.any(|folder| root.join(folder).is_symlink()) {
            Err(Error::Usage(format!(
                "`{}` is behind a symbolic link and was not removed",
                root.join(name).display()
            )))
        } else {
            Ok(())
        }
    }

    /// Returns the copy target for the entry `name` of another folder's listing.
    ///
    /// That folder's own marker object has an empty name. It has no equivalent in a local directory
    /// or at a bucket root, so the result is `None` there.
    pub(crate) fn target_for(&self, name: &str) -> Result<Option<Self>, Error> {
        let has_key = matches!(self, Self::Remote(remote) if !remote.key.is_empty());
        (has_key || !name.is_empty())
            .then(|| self.join(name))
            .transpose()
    }

    /// Appends a relative name. For local paths, rejects empty, `.` and `..` components: object
    /// keys are untrusted and must not escape the directory.
    pub(crate) fn join(&self, name: &str) -> Result<Self, Error> {
        match self {
            Self::Remote(remote) => Ok(Self::Remote(remote.join(name))),
            Self::Local(path) => {
                let is_unsafe = |part: &str| matches!(part, "" | "." | "..");
                if name
                    .strip_suffix('/')
                    .unwrap_or(name)
                    .split('/')
                    .any(is_unsafe)
                {
                    Err(Error::Usage(format!(
                        "`{name}` is not a safe file path under `{}`",
                        path.display()
                    )))
                } else {
                    Ok(Self::Local(path.join(name)))
                }
            }
        }
    }
}

impl RemotePath {
    /// Returns the handle for operations on this object. `client` must be that of the alias.
    pub(crate) fn on<'a>(&'a self, client: &'a S3Client) -> RemoteKey<'a> {
        RemoteKey {
            client,
            bucket: &self.bucket,
            key: &self.key,
        }
    }

    /// Appends a relative name, which may contain slashes but must not start with one.
    pub(crate) fn join(&self, name: &str) -> Self {
        let (bucket, key) = match (self.bucket.as_str(), self.key.as_str()) {
            ("", _) => {
                let (bucket, key) = name.split_once('/').unwrap_or((name, ""));
                (bucket.to_owned(), key.to_owned())
            }
            (bucket, "") => (bucket.to_owned(), name.to_owned()),
            (bucket, folder) if folder.ends_with('/') => {
                (bucket.to_owned(), format!("{folder}{name}"))
            }
            (bucket, folder) => (bucket.to_owned(), format!("{folder}/{name}")),
        };
        Self {
            alias: self.alias.clone(),
            bucket,
            key,
        }
    }

    /// Fails if the path has no bucket.
    pub(crate) fn require_bucket(&self) -> Result<(), Error> {
        if self.bucket.is_empty() {
            Err(Error::Usage(format!(
                "`{self}` does not include a bucket: use {}/BUCKET",
                self.alias
            )))
        } else {
            Ok(())
        }
    }
}

impl fmt::Display for RemotePath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.alias)?;
        for part in [&self.bucket, &self.key] {
            if !part.is_empty() {
                write!(f, "/{part}")?;
            }
        }
        Ok(())
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Remote(remote) => remote.fmt(f),
            Self::Local(path) => path.display().fmt(f),
        }
    }
}

/// Returns whether a target that names no known alias has the form of a remote path: a URL, or
/// `NAME/MORE` where `NAME` is not a directory. With `may_be_server`, `NAME` alone counts too.
pub(crate) fn looks_remote(text: &str, may_be_server: bool, is_dir: impl Fn(&str) -> bool) -> bool {
    let (first, rest) = text.split_once('/').unwrap_or((text, ""));
    let is_url = first.ends_with(':') && rest.starts_with('/');
    let is_local = matches!(first, "" | "." | "..") || is_dir(first);
    is_url || !is_local && (may_be_server || !rest.is_empty())
}

/// Returns the last component of a path, ignoring trailing slashes.
pub(crate) fn base_name(path: &str) -> &str {
    let path = path.trim_end_matches('/');
    path.rsplit_once('/').map_or(path, |(_, name)| name)
}

/// Converts a path to a string. Fails unless it is UTF-8, as object keys must be.
pub(crate) fn path_to_str(path: &Path) -> Result<&str, Error> {
    path.to_str().ok_or_else(|| {
        let display = path.display();
        Error::Usage(format!(
            "`{display}` is not valid UTF-8, which object keys require: rename it"
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Location {
        Location::parse(text, |name| name == "play")
    }

    fn remote(bucket: &str, key: &str) -> Location {
        Location::Remote(RemotePath {
            alias: "play".to_owned(),
            bucket: bucket.to_owned(),
            key: key.to_owned(),
        })
    }

    #[test]
    fn path_is_remote_when_it_starts_with_alias() {
        let table = [
            ("play", remote("", "")),
            ("play/", remote("", "")),
            ("play/b", remote("b", "")),
            ("play/b/", remote("b", "")),
            ("play/b/a//c/", remote("b", "a//c/")),
            ("play/b//a", remote("b", "/a")),
        ];
        for (text, location) in table {
            assert_eq!(parse(text), location, "{text}");
        }
        for text in ["/play/b", "./play/b", "player/b", "Play", ".", "../x"] {
            assert_eq!(parse(text), Location::Local(PathBuf::from(text)), "{text}");
        }
    }

    #[test]
    fn target_below_an_unknown_name_looks_remote() {
        let is_dir = |name: &str| matches!(name, "dir" | "s3:");
        for text in ["typo/b", "typo/b/", "s3://b/", "https://host/b"] {
            assert!(looks_remote(text, false, is_dir), "{text}");
        }
        for text in ["./new/b", "../new/b", "/new/b", "dir/new/b", "dir", "."] {
            assert!(!looks_remote(text, true, is_dir), "{text}");
        }
        for text in ["new", "new/"] {
            assert!(!looks_remote(text, false, is_dir) && looks_remote(text, true, is_dir));
        }
    }

    #[test]
    fn join_rejects_path_traversal() {
        for key in [
            "/etc/passwd",
            "../x",
            "a/../../x",
            "a/./b",
            "a//b",
            "..",
            "//",
        ] {
            assert!(parse("/tmp").join(key).is_err(), "{key}");
            assert!(parse("play/b").join(key).is_ok(), "{key}");
        }
        assert!(parse("/tmp").join("a/..b/c/").is_ok());
    }

    #[test]
    fn join_treats_base_as_folder() {
        for (text, joined) in [
            ("play", "play/x/y"),
            ("play/b", "play/b/x/y"),
            ("play/b/f", "play/b/f/x/y"),
            ("play/b/f/", "play/b/f/x/y"),
            ("/tmp", "/tmp/x/y"),
        ] {
            assert_eq!(parse(text).join("x/y").unwrap().to_string(), joined);
        }
        assert_eq!(parse("play").join("x/y").unwrap(), remote("x", "y"));
        for (path, name) in [("a/b/", "b"), ("a", "a"), ("/", ""), ("a/b.c", "b.c")] {
            assert_eq!(base_name(path), name);
        }
    }
}
