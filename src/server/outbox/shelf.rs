//! Records that wait on disk: sealed files of some of them, numbered in their order.

use std::fs::{self, DirEntry, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use seal::{DataKey, Salt};
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tokio::time::timeout;
use zeroize::Zeroizing;

use super::lines;
use crate::cluster::clock_ms;

/// So often, and after such pauses, a file is tried: descriptors may be lacking for a moment.
const READS_MAX: usize = 10;
const READ_AFTER: Duration = Duration::from_secs(1);
/// What files that are being written end with.
const UNFINISHED: &str = "new";
/// A disk that takes longer is given up for the next.
const DISK_WAIT: Duration = Duration::from_secs(10);

/// The directories that may be used now, the best first. They are for one process alone.
pub(crate) type Places = Arc<dyn Fn() -> Vec<PathBuf> + Send + Sync>;

/// Where records wait, in a directory for each who is to take them.
#[derive(Clone)]
pub(crate) struct Shelf {
    places: Places,
    key: DataKey,
}

/// A file of records: a line for each, sealed as a whole.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Shelved {
    number: u64,
    path: PathBuf,
    /// How many records there are in it.
    pub(super) count: u64,
    /// Its bytes.
    pub(super) len: u64,
}

impl Shelf {
    /// Its key derives from `root`: a stolen drive does not tell who did what.
    pub(crate) fn new(root: &[u8; 32], places: Places) -> Self {
        let key = blake3::derive_key("sarsen records that wait v1", root);
        let key = DataKey::new(&Zeroizing::new(key));
        Self { places, key }
    }

    /// The same in these directories instead.
    pub(crate) fn at(&self, places: Vec<PathBuf>) -> Self {
        Self {
            places: Arc::new(move || places.clone()),
            key: self.key.clone(),
        }
    }

    /// What earlier processes left, the oldest first. Blocks.
    pub(super) fn left(&self, name: &str) -> Vec<Shelved> {
        let mut files = Vec::new();
        for place in (self.places)() {
            match fs::read_dir(place.join(name)) {
                Ok(all) => files.extend(all.flatten().filter_map(|entry| Shelved::find(&entry))),
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => tracing::warn!(%error, ?place, "records that wait are not found"),
            }
        }
        files.sort_unstable();
        files
    }

    /// Writes records to the first place that takes them; no power cut loses them then. `None` if there is no place.
    pub(super) async fn add(
        &self,
        name: &str,
        number: u64,
        records: &[Bytes],
    ) -> io::Result<Option<Shelved>> {
        let mut salt = Salt::default();
        getrandom::fill(&mut salt).map_err(|error| io::Error::other(error.to_string()))?;
        let sealed = Bytes::from(self.key.seal(&salt, &lines(records)));
        let (count, len) = (records.len() as u64, sealed.len() as u64);
        let (places, mut outcome) = ((self.places)(), Ok(None));
        for place in places {
            let path = place.join(format!("{name}/{number:020}-{count}.sealed"));
            let (to, sealed) = (path.clone(), sealed.clone());
            match on_disk(move || write(&to, &sealed)).await {
                Ok(()) => {
                    return Ok(Some(Shelved {
                        number,
                        path,
                        count,
                        len,
                    }));
                }
                Err(error) => outcome = Err(error),
            }
        }
        outcome
    }

    /// The records of a file.
    pub(super) async fn read(&self, file: &Shelved) -> io::Result<Vec<Bytes>> {
        let mut tries = 1;
        loop {
            let path = file.path.clone();
            match on_disk(move || fs::read(path)).await {
                // Records that are left out come behind later ones.
                Err(error) if error.kind() != io::ErrorKind::NotFound && tries < READS_MAX => {}
                sealed => return self.open(&sealed?),
            }
            tries += 1;
            sleep(READ_AFTER).await;
        }
    }

    /// The last of them. Blocks.
    pub(super) fn last_record(&self, file: &Shelved) -> Option<Bytes> {
        self.open(&fs::read(&file.path).ok()?).ok()?.pop()
    }

    fn open(&self, sealed: &[u8]) -> io::Result<Vec<Bytes>> {
        let text = Bytes::from(self.key.open(sealed).map_err(io::Error::other)?);
        let records = text.split(|byte| *byte == b'\n');
        let records = records.filter(|line| !line.is_empty());
        Ok(records.map(|line| text.slice_ref(line)).collect())
    }
}

impl Shelved {
    /// A number behind these. By the clock it is behind those of a drive that is away, too.
    pub(super) fn number_behind(files: &[Self]) -> u64 {
        let next = files.last().map_or(0, |last| last.number + 1);
        next.max(clock_ms().saturating_mul(1000))
    }

    /// Its records need not wait any more.
    pub(super) async fn remove(self) {
        if let Err(error) = on_disk(move || fs::remove_file(self.path)).await {
            tracing::warn!(%error, "records that were sent are still on disk, and are sent again after a restart");
        }
    }

    /// The file that this is. One that was never finished is removed.
    fn find(entry: &DirEntry) -> Option<Self> {
        let name = entry.file_name().into_string().ok()?;
        if name.ends_with(UNFINISHED) {
            fs::remove_file(entry.path()).ok()?;
        }
        let (number, count) = name.strip_suffix(".sealed")?.split_once('-')?;
        Some(Self {
            number: number.parse().ok()?,
            path: entry.path(),
            count: count.parse().ok()?,
            len: entry.metadata().ok()?.len(),
        })
    }
}

async fn on_disk<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    timeout(DISK_WAIT, spawn_blocking(work)).await??
}

/// Makes the place and the directory in it if need be, but nothing above: that may be a drive that is gone.
fn write(path: &Path, sealed: &[u8]) -> io::Result<()> {
    let directory = path.parent().unwrap_or(path);
    for needed in [directory.parent().unwrap_or(directory), directory] {
        if fs::create_dir(needed).is_ok() {
            File::open(needed.join(".."))?.sync_all()?;
        }
    }
    let unfinished = path.with_extension(UNFINISHED);
    let mut options = OpenOptions::new();
    options.write(true).create_new(true).mode(0o600);
    let mut file = options.open(&unfinished)?;
    if let Err(error) = file.write_all(sealed).and_then(|()| file.sync_all()) {
        return fs::remove_file(&unfinished).and(Err(error));
    }
    fs::rename(&unfinished, path)?;
    File::open(directory)?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn records_outlive_their_process_in_order_wherever_there_was_room() {
        let home = tempfile::tempdir().unwrap();
        let places = vec![home.path().join("away/queues"), home.path().join("queues")];
        let shelf = Shelf::new(&[1; 32], Arc::new(move || places.clone()));
        let records = [Bytes::from("1"), Bytes::from("2"), Bytes::from("3")];
        shelf.add("a", 1, &records[..2]).await.unwrap();
        fs::create_dir(home.path().join("away")).unwrap();
        shelf.add("a", 2, &records[2..]).await.unwrap();
        let second = home.path().join("queues/a");
        fs::write(second.join("00000000000000000009-1.new"), "4").unwrap();

        let mut read: Vec<Bytes> = Vec::new();
        for file in shelf.left("a") {
            read.extend(shelf.read(&file).await.unwrap());
            file.remove().await;
        }
        assert_eq!(read, records);
        assert_eq!(fs::read_dir(second).unwrap().count(), 0);
    }
}
