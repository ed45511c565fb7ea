//! Baseline benchmark for a file-per-object layout. Each object is committed to several directories
//! in parallel with create, write, fsync, rename and a directory fsync.

use std::collections::VecDeque;
use std::fs::{self, File};
use std::io::{Result, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::thread;
use std::time::Instant;

use super::body::Bodies;
use super::report::{Report, Stats, process_cpu};

/// Parameters of the benchmark.
#[derive(Debug, Clone, clap::Args)]
pub struct CommitFilesArgs {
    /// One directory per drive. Created if missing.
    #[arg(required = true)]
    pub directories: Vec<PathBuf>,
    /// File size in bytes, representing a shard and its record.
    #[arg(long, default_value_t = 2560)]
    pub size: u64,
    /// Objects in flight.
    #[arg(long, default_value_t = 64)]
    pub clients: usize,
    /// Threads per directory.
    #[arg(long, default_value_t = 16)]
    pub threads: usize,
    /// Number of objects.
    #[arg(long, default_value_t = 10_000)]
    pub ops: u64,
}

/// An in-flight object: the number of unfinished directories and the first error.
type Pending = Arc<(Mutex<(usize, Option<std::io::Error>)>, Condvar)>;

/// The job queue of one directory. A `None` job stops one thread.
#[derive(Default)]
struct Queue {
    jobs: Mutex<VecDeque<Option<(u64, Pending)>>>,
    available: Condvar,
}

impl Queue {
    fn push(&self, job: Option<(u64, Pending)>) {
        lock(&self.jobs).push_back(job);
        self.available.notify_one();
    }

    fn pop(&self) -> Option<(u64, Pending)> {
        let mut jobs = lock(&self.jobs);
        loop {
            if let Some(job) = jobs.pop_front() {
                return job;
            }
            jobs = self
                .available
                .wait(jobs)
                .unwrap_or_else(PoisonError::into_inner);
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Runs the benchmark.
///
/// # Errors
///
/// Returns the first error of any file operation.
pub fn run(args: &CommitFilesArgs) -> Result<Report> {
    let body: Vec<u8> = Bodies::new().chunk(0, 0, args.size).to_vec();
    let queues: Vec<_> = args.directories.iter().map(|_| Queue::default()).collect();
    for directory in &args.directories {
        fs::create_dir_all(directory)?;
    }
    let next = AtomicU64::new(0);
    let (started, cpu) = (Instant::now(), process_cpu());
    let stats = thread::scope(|scope| {
        for (directory, queue) in args.directories.iter().zip(&queues) {
            for _ in 0..args.threads {
                scope.spawn(|| run_drive_worker(directory, queue, &body));
            }
        }
        let clients: Vec<_> = (0..args.clients)
            .map(|_| scope.spawn(|| run_client(&queues, &next, args.ops)))
            .collect();
        let mut total: Result<_> = Ok(Stats::default());
        for client in clients {
            let part = client
                .join()
                .unwrap_or_else(|_| Err(std::io::ErrorKind::Other.into()));
            total = total.and_then(|mut stats| {
                stats.merge(part?);
                Ok(stats)
            });
        }
        for queue in &queues {
            (0..args.threads).for_each(|_| queue.push(None));
        }
        total
    })?;
    let (wall, cpu) = (started.elapsed(), process_cpu().saturating_sub(cpu));
    Ok(Report::new(
        "commit-files",
        args.size,
        args.clients,
        wall,
        cpu,
        stats,
    ))
}

fn run_client(queues: &[Queue], next: &AtomicU64, ops: u64) -> Result<Stats> {
    let mut stats = Stats::default();
    loop {
        let object = next.fetch_add(1, Ordering::Relaxed);
        if object >= ops {
            return Ok(stats);
        }
        let started = Instant::now();
        let pending: Pending = Arc::new((Mutex::new((queues.len(), None)), Condvar::new()));
        for queue in queues {
            queue.push(Some((object, Arc::clone(&pending))));
        }
        let (state, done) = &*pending;
        let mut state = lock(state);
        while state.0 > 0 {
            state = done.wait(state).unwrap_or_else(PoisonError::into_inner);
        }
        if let Some(error) = state.1.take() {
            return Err(error);
        }
        let micros = started.elapsed().as_micros();
        stats
            .latencies_us
            .push(u32::try_from(micros).unwrap_or(u32::MAX));
    }
}

fn run_drive_worker(directory: &Path, queue: &Queue, body: &[u8]) {
    while let Some((object, pending)) = queue.pop() {
        let outcome = commit(directory, object, body);
        let (state, done) = &*pending;
        let mut state = lock(state);
        state.0 -= 1;
        state.1 = state.1.take().or(outcome.err());
        drop(state);
        done.notify_one();
    }
}

/// Commits one file. Files are spread over 64 subdirectories, which is fastest on most file
/// systems.
fn commit(directory: &Path, object: u64, body: &[u8]) -> Result<()> {
    let subdir = directory.join(format!("{:02x}", object % 64));
    let staged = directory.join(format!("staged-{object}"));
    let mut file = File::create_new(&staged)?;
    file.write_all(body)?;
    file.sync_all()?;
    drop(file);
    if !subdir.exists() {
        fs::create_dir_all(&subdir)?;
        File::open(directory)?.sync_all()?;
    }
    fs::rename(&staged, subdir.join(object.to_string()))?;
    File::open(&subdir)?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::{CommitFilesArgs, run};

    #[test]
    fn writes_each_object_to_every_directory() {
        let root = std::env::temp_dir().join(format!("commit-files-{}", std::process::id()));
        let directories = vec![root.join("a"), root.join("b")];
        let args = CommitFilesArgs {
            directories,
            size: 100,
            clients: 4,
            threads: 2,
            ops: 50,
        };
        let report = run(&args).unwrap();
        assert_eq!(report.ops, 50);
        assert_eq!(std::fs::read(root.join("b/07/7")).unwrap().len(), 100);
        assert!(
            run(&args).is_ok(),
            "a second run replaces the files of the first"
        );
        std::fs::remove_dir_all(root).unwrap();
    }
}
