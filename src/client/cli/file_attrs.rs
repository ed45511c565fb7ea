//! File mode, owner and timestamps, stored in object metadata in `mc`'s format (`--preserve`).

use std::fs::{self, File, FileTimes, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::chunk_stream::RemoteObject;
use crate::error::Error;

pub(crate) const HEADER: &str = "x-amz-meta-mc-attrs";

/// Attributes encoded as `name:value/name:value`. Missing or invalid ones are not restored.
#[derive(Default)]
pub(crate) struct FileAttrs(pub(crate) String);

impl FileAttrs {
    pub(crate) fn from_file(path: &Path) -> Result<Self, Error> {
        let metadata = fs::metadata(path).map_err(Error::file(path))?;
        let atime = format!("{}#{}", metadata.atime(), metadata.atime_nsec());
        let mtime = format!("{}#{}", metadata.mtime(), metadata.mtime_nsec());
        let gid = metadata.gid();
        let mode = metadata.mode();
        let uid = metadata.uid();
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

    /// Applies the attributes to `file`.
    pub(crate) fn restore(&self, file: &File) -> io::Result<()> {
        let number = |name| self.value(name)?.parse::<u32>().ok();
        if let Some(modified) = self.modified() {
            let atime = self.time("atime:").unwrap_or(modified);
            file.set_times(FileTimes::new().set_modified(modified).set_accessed(atime))?;
        }
        if let Some(mode) = number("mode:") {
            // Object metadata is untrusted, so drop the setuid, setgid and sticky bits.
            file.set_permissions(Permissions::from_mode(mode & 0o777))?;
            // Best effort: only root can change the owner.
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
