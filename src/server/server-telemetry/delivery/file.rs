//! Delivery of records to a file, one per line.

use std::fs::{File, OpenOptions};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use crate::delivery::join_lines;

/// Delay before retrying a failed write.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// An upper bound on the size of a record, in bytes.
const LINE_LEN_MAX: u64 = 8 << 20;

/// Returns the last non-empty line of a regular file.
pub(crate) fn last_line(path: &Path) -> Option<Vec<u8>> {
    let len = path.metadata().ok().filter(|found| found.is_file())?.len();
    let mut file = File::open(path).ok()?;
    let mut tail = Vec::new();
    file.seek(SeekFrom::Start(len.saturating_sub(LINE_LEN_MAX)))
        .ok()?;
    file.read_to_end(&mut tail).ok()?;
    tail.rsplit(|byte| *byte == b'\n')
        .find(|line| !line.is_empty())
        .map(<[u8]>::to_vec)
}

/// Appends records, retrying until it succeeds.
///
/// Records up to and including `written` are skipped: an earlier process appended them before it
/// crashed.
pub(crate) async fn append_with_retry(
    path: &Arc<Path>,
    records: &[Bytes],
    written: Option<&Bytes>,
) {
    let last_written = records.iter().position(|record| Some(record) == written);
    let text = Bytes::from(join_lines(&records[last_written.map_or(0, |at| at + 1)..]));
    for attempt in 0_u64.. {
        let target = Arc::clone(path);
        let text = text.clone();
        let appended = spawn_blocking(move || append(&target, &text)).await;
        let Err(error) = appended.map_err(io::Error::from).flatten() else {
            break;
        };
        if attempt == 0 {
            tracing::error!(%error, ?path, "failed to write records to file; retrying");
        }
        sleep(RETRY_PAUSE).await;
    }
}

/// Appends all lines or none. The file is reopened each time, so it can be rotated by renaming it.
pub(crate) fn append(path: &Path, lines: &[u8]) -> io::Result<()> {
    let mut options = OpenOptions::new();
    let mut file = options.append(true).create(true).mode(0o600).open(path)?;
    let before = file.metadata()?;
    if !before.is_file() {
        // A pipe, such as the output of a container.
        return file.write_all(lines);
    }
    let written = file.write_all(lines).and_then(|()| file.sync_data());
    written.or_else(|error| file.set_len(before.len()).and(Err(error)))
}
