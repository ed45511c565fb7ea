//! Mode, owner and times of a file, which go with its object as `mc` writes them.

use std::fs::{self, File, FileTimes, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::chunk_stream::RemoteObject;
use crate::error::Error;

pub(crate) const HEADER: &str = "x-amz-meta-mc-attrs";

/// `name:value/name:value`. What is missing or not understood is left as it is.
#[derive(Default)]
pub(crate) struct FileAttrs(pub(crate) String);

impl FileAttrs {
    pub(crate) fn from_file(path: &Path) -> Result<Self, Error> {
        let metadata = fs::metadata(path).map_err(Error::file(path))?;
        let atime = format!("{}#{}", metadata.atime(), metadata.atime_nsec());
        let mtime = format!("{}#{}", metadata.mtime(), metadata.mtime_nsec());
        let (gid, mode, uid) = (metadata.gid(), metadata.mode(), metadata.uid());
        Ok(Self(format!(
            "atime:{atime}/gid:{gid}/mode:{mode}/mtime:{mtime}/uid:{uid}"
        )))
    }

    pub(crate) async fn from_object(object: RemoteObject) -> Result<Self, Error> {
        let head = object.with_metadata().await?.head;
        Ok(head
            .map(|head| Self(head.header(HEADER).to_owned()))
            .unwrap_or_default())
    }

    pub(crate) fn modified(&self) -> Option<SystemTime> {
        self.time("mtime:")
    }

    /// Gives them to a file that has been written.
    pub(crate) fn restore(&self, file: &File) -> io::Result<()> {
        let number = |name| self.value(name)?.parse::<u32>().ok();
        if let Some(modified) = self.modified() {
            let atime = self.time("atime:").unwrap_or(modified);
            file.set_times(FileTimes::new().set_modified(modified).set_accessed(atime))?;
        }
        if let Some(mode) = number("mode:") {
            // Whoever fills a bucket must not get programs that run as their owner.
            file.set_permissions(Permissions::from_mode(mode & 0o777))?;
            // Only root may give files away.
            let _ = fchown(file, number("uid:"), number("gid:"));
        }
        Ok(())
    }

    fn value(&self, name: &str) -> Option<&str> {
        self.0.split('/').find_map(|pair| pair.strip_prefix(name))
    }

    fn time(&self, name: &str) -> Option<SystemTime> {
        let text = self.value(name)?;
        let (seconds, nanos) = text.split_once('#').unwrap_or((text, "0"));
        let base = UNIX_EPOCH.checked_add(Duration::from_secs(seconds.parse().ok()?))?;
        base.checked_add(Duration::from_nanos(nanos.parse().ok()?))
    }
}
