//! Runs blocking work on drive directories, any of which may hang.

use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use drive::{DriveFormat, PathState};

/// Time limit for inspecting a directory, so that a hung drive cannot block startup.
pub const INSPECT_TIMEOUT: Duration = Duration::from_secs(10);
/// A drive is considered hung if opening it makes no progress for this long.
pub(crate) const OPEN_TIMEOUT: Duration = Duration::from_secs(20);
/// For how many timeouts startup waits for a minority of drives that still make progress. They are
/// attached later.
const STRAGGLER_TIMEOUTS: u32 = 15;

/// Runs each job on its own thread. The result is `None` for jobs that exceed `timeout`.
pub(crate) fn run_parallel<T: Send + 'static>(
    jobs: Vec<impl FnOnce() -> T + Send + 'static>,
    timeout: Duration,
) -> Vec<Option<T>> {
    run_until_stalled(jobs, timeout, &AtomicU64::new(0))
}

/// Like [`run_parallel`], but the timeout starts again whenever `progress` changes.
///
/// Once most jobs have returned, the others get [`STRAGGLER_TIMEOUTS`] timeouts, or as long as those
/// took. A failing disk can make progress for days.
pub(crate) fn run_until_stalled<T: Send + 'static>(
    jobs: Vec<impl FnOnce() -> T + Send + 'static>,
    timeout: Duration,
    progress: &AtomicU64,
) -> Vec<Option<T>> {
    let started = Instant::now();
    let mut deadline = started + timeout;
    let mut straggler_deadline = None;
    let mut steps = progress.load(Ordering::Relaxed);
    let mut results: Vec<Option<T>> = jobs.iter().map(|_| None).collect();
    let (result_tx, result_rx) = mpsc::channel();
    for (index, job) in jobs.into_iter().enumerate() {
        let result_tx = result_tx.clone();
        // After the deadline the send fails and drops the result, which closes a drive that opened
        // late.
        thread::spawn(move || result_tx.send((index, job())).is_ok());
    }
    drop(result_tx);
    loop {
        let remaining = deadline.saturating_duration_since(Instant::now());
        match result_rx.recv_timeout(remaining.min(timeout / 20)) {
            Ok((index, result)) => {
                if let Some(slot) = results.get_mut(index) {
                    *slot = Some(result);
                }
                continue;
            }
            Err(mpsc::RecvTimeoutError::Disconnected) => return results,
            Err(mpsc::RecvTimeoutError::Timeout) => {}
        }
        let now = Instant::now();
        if 2 * results.iter().flatten().count() > results.len() {
            let grace = started.elapsed().max(STRAGGLER_TIMEOUTS * timeout);
            straggler_deadline.get_or_insert(now + grace);
        }
        let current = progress.load(Ordering::Relaxed);
        if current != std::mem::replace(&mut steps, current) {
            deadline = now + timeout;
        }
        if now >= deadline || straggler_deadline.is_some_and(|limit| now >= limit) {
            return results;
        }
    }
}

/// Runs `op` on unopened drives in parallel, and omits those that time out.
pub(crate) fn map_drives<T: Send + 'static>(
    drives: &[(&Path, &DriveFormat)],
    op: impl Fn(&Path, &DriveFormat) -> T + Clone + Send + 'static,
) -> Vec<T> {
    let work = |(path, drive): &(&Path, &DriveFormat)| {
        let path = path.to_path_buf();
        let drive = DriveFormat::clone(drive);
        let op = op.clone();
        move || op(&path, &drive)
    };
    let results = run_parallel(drives.iter().map(work).collect(), OPEN_TIMEOUT);
    results.into_iter().flatten().collect()
}

pub(crate) fn drive_format(found: &PathState) -> Option<&DriveFormat> {
    match found {
        PathState::Formatted(drive) | PathState::ReadOnly(drive) => Some(drive),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[test]
    fn slow_job_outlasts_timeout_while_hung_job_is_abandoned() {
        let timeout = std::time::Duration::from_secs(1);
        let progress = Arc::new(std::sync::atomic::AtomicU64::new(0));
        let job = |is_hung: bool| {
            let progress = Arc::clone(&progress);
            move || {
                for _ in 0..20 {
                    std::thread::sleep(if is_hung { timeout * 60 } else { timeout / 10 });
                    progress.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
                }
            }
        };
        let results = run_until_stalled(vec![job(true), job(false)], timeout, &progress);
        assert_eq!(results, [None, Some(())]);
    }

    #[test]
    fn endless_job_is_abandoned_once_most_have_returned() {
        let timeout = std::time::Duration::from_millis(100);
        let progress = Arc::new(std::sync::atomic::AtomicU64::new(0));
        let job = |is_endless: bool| {
            let progress = Arc::downgrade(&progress);
            move || {
                while is_endless && let Some(progress) = progress.upgrade() {
                    progress.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
                    drop(progress);
                    std::thread::sleep(timeout / 20);
                }
            }
        };
        let jobs = vec![job(true), job(false), job(false)];
        let results = run_until_stalled(jobs, timeout, &progress);
        assert_eq!(results, [None, Some(()), Some(())]);
    }
}
