//! Empty directories that were made in a drive become buckets, as with MinIO: containers get theirs by
//! `mkdir -p /data/photos && minio server /data`.

use std::path::PathBuf;
use std::time::Duration;

use ledger::{Command, Ledger, ProposeError, Refusal};
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use crate::begun::Begun;
use crate::cluster::clock_ms;

/// How long a drive that hangs, or a ledger without a majority, may hold up a start for this.
const WAIT: Duration = Duration::from_secs(10);

/// Makes these buckets, and removes their directories, lest a bucket that is deleted come back. What fails is left for the
/// next start.
pub(crate) async fn make_buckets(begun: &Begun) {
    let open = begun.formed.own().filter(|seat| seat.local().is_some());
    let drives: Vec<PathBuf> = open.map(|seat| seat.path().to_owned()).collect();
    let all = async {
        for drive in drives {
            let path = drive.clone();
            let names = spawn_blocking(move || drive::premade_buckets(&path)).await;
            for name in names.unwrap_or_default() {
                make(&begun.ledger, drive.join(&name), name).await;
            }
        }
    };
    if timeout(WAIT, all).await.is_err() {
        tracing::warn!(
            "empty directories in drives, if there are any, become buckets at the next start"
        );
    }
}

async fn make(ledger: &Ledger, path: PathBuf, name: String) {
    let (directory, created_ms) = (path.display().to_string(), clock_ms());
    match ledger
        .propose(Command::CreateBucket { name, created_ms })
        .await
    {
        Ok(_) => tracing::info!(directory, "a bucket is made for an empty directory"),
        Err(ProposeError::Refused(Refusal::BucketExists)) => {}
        Err(error) => {
            return tracing::warn!(directory, %error, "no bucket is made for an empty directory");
        }
    }
    if let Ok(Err(error)) = spawn_blocking(|| std::fs::remove_dir(path)).await {
        tracing::warn!(directory, %error, "the directory stays, so each start makes its bucket if that is missing");
    }
}
