//! Measures staging against the disk itself: `stage DIR [UPLOADS] [OBJECT_MIB] [OBJECTS]`.
//!
//! Formats four drives under `DIR` (which should be empty), writes objects of 2 + 2 shards
//! through their stages, and compares with plain direct writes to the same disk in the same run.
#![expect(clippy::print_stdout, reason = "prints its table")]

use std::fs::{self, OpenOptions};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::Instant;

use bytes::Bytes;
use drive::{Drive, Identity, LocalDrive, Options, RecordKey, StageRequest};
use rustix::fs::OFlags;
use types::{BucketId, DataId, DeploymentId, DriveId, DriveNumber, ObjectKey};

/// One of the two data shards of a 1 MiB block, plus its hash.
const FRAME_LEN: usize = (512 << 10) + 32;
const MIB: usize = 1 << 20;
const DRIVES: u8 = 4;
/// Clock ticks per second in `/proc` (`USER_HZ`).
const CLOCK_TICKS: f64 = 100.0;

type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// The benchmark parameters.
#[derive(Clone, Copy)]
struct Workload {
    uploads: usize,
    object_mib: usize,
    objects: usize,
}

fn main() -> Result<(), BoxError> {
    let mut arguments = std::env::args().skip(1);
    let directory = arguments
        .next()
        .ok_or("usage: stage DIR [UPLOADS] [OBJECT_MIB] [OBJECTS]")?;
    let directory = Path::new(&directory);
    let mut number = |default| arguments.next().map_or(Ok(default), |text| text.parse());
    let uploads = number(8)?;
    let object_mib = number(64)?;
    let load = Workload {
        uploads,
        object_mib,
        objects: number(uploads * 4)?,
    };
    fs::create_dir_all(directory)?;
    let runtime = tokio::runtime::Runtime::new()?;
    println!("{:<28} {:>8} {:>14}", "", "MiB/s", "CPU-s per GiB");
    for round in 1..=3 {
        let mib = load.objects * load.object_mib * 2;
        let raw = measure(&format!("{round}: direct writes"), mib, || {
            write_raw(directory, mib)
        })?;
        let staged = measure(&format!("{round}: {uploads} uploads"), mib, || {
            runtime.block_on(stage_all(directory, load))
        })?;
        println!("{:<28} {:>7.0}%", "", 100.0 * staged / raw);
    }
    Ok(())
}

/// Runs `work`, which writes `mib` MiB, and returns its MiB/s.
fn measure(
    name: &str,
    mib: usize,
    work: impl FnOnce() -> Result<(), BoxError>,
) -> Result<f64, BoxError> {
    let started = Instant::now();
    let cpu = cpu_seconds()?;
    work()?;
    let elapsed = started.elapsed().as_secs_f64();
    let cpu = cpu_seconds()? - cpu;
    let speed = mib as f64 / elapsed;
    println!(
        "{name:<28} {speed:>8.0} {:>14.3}",
        cpu * 1024.0 / mib as f64
    );
    Ok(speed)
}

/// User and system time of this process so far.
fn cpu_seconds() -> Result<f64, BoxError> {
    let stat = fs::read_to_string("/proc/self/stat")?;
    let fields = stat
        .rsplit_once(") ")
        .ok_or("no process statistics")?
        .1
        .split(' ');
    let ticks = fields.skip(11).take(2).map(|ticks| ticks.parse::<u32>());
    let ticks: u32 = ticks.sum::<Result<_, _>>()?;
    Ok(f64::from(ticks) / CLOCK_TICKS)
}

/// Writes four files in parallel with 1 MiB writes, and syncs each at the end.
fn write_raw(directory: &Path, mib: usize) -> Result<(), BoxError> {
    thread::scope(|scope| {
        let write = |drive_index: u8| {
            scope.spawn(move || {
                write_raw_file(&directory.join(format!("raw{drive_index}")), mib / 4)
            })
        };
        let writers: Vec<_> = (0..DRIVES).map(write).collect();
        writers
            .into_iter()
            .try_for_each(|writer| writer.join().map_err(|_| "a writer panicked")?)
    })
}

fn write_raw_file(path: &Path, mib: usize) -> Result<(), BoxError> {
    let flags = OFlags::DIRECT.bits().cast_signed();
    let file = OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(true)
        .custom_flags(flags)
        .open(path)?;
    let memory = vec![7; MIB + 4096];
    let block = memory
        .get(memory.as_ptr().align_offset(4096)..)
        .and_then(|aligned| aligned.get(..MIB));
    let block = block.ok_or("memory cannot be aligned")?;
    for index in 0..mib {
        file.write_all_at(block, (index * MIB) as u64)?;
    }
    file.sync_data()?;
    fs::remove_file(path)?;
    Ok(())
}

async fn stage_all(directory: &Path, load: Workload) -> Result<(), BoxError> {
    let drives: Result<Vec<_>, BoxError> = (0..DRIVES)
        .map(|drive_index| open_drive(directory, drive_index))
        .collect();
    let drives: Arc<Vec<LocalDrive>> = Arc::new(drives?);
    let started = Arc::new(AtomicUsize::new(0));
    let frame = Bytes::from(vec![7; FRAME_LEN]);
    let uploads: Vec<_> = (0..load.uploads)
        .map(|upload| {
            let drives = Arc::clone(&drives);
            let started = Arc::clone(&started);
            let frame = frame.clone();
            tokio::spawn(async move {
                while started.fetch_add(1, Ordering::Relaxed) < load.objects {
                    // Reuse the ID, so that each file replaces the previously staged one.
                    let data = DataId::from_bytes((upload as u128).to_be_bytes());
                    upload_one(&drives, data, &frame, load.object_mib).await?;
                }
                Ok::<(), BoxError>(())
            })
        })
        .collect();
    for upload in uploads {
        upload.await??;
    }
    Ok(())
}

fn open_drive(directory: &Path, drive_index: u8) -> Result<LocalDrive, BoxError> {
    let path = directory.join(format!("drive{drive_index}"));
    let identity = Identity {
        deployment: DeploymentId::from_bytes([1; 16]),
        drive: DriveId::from_bytes([drive_index; 16]),
        number: DriveNumber::new(drive_index.into()),
    };
    let secret = drive::Secret::new(&[7; 32]);
    if !path.exists() {
        drive::format(&path, &identity, false, &secret, None)?;
    }
    Ok(LocalDrive::open(&path, &identity, &Options::new(secret))?)
}

/// Stages one object, with a frame per drive and block, then syncs all files in parallel.
async fn upload_one(
    drives: &[LocalDrive],
    data: DataId,
    frame: &Bytes,
    blocks: usize,
) -> Result<(), BoxError> {
    let record_key = Arc::new(RecordKey::object(
        BucketId::from_u64(1),
        &ObjectKey::parse("key")?,
    ));
    let mut stages = Vec::new();
    for drive in drives {
        stages.push(
            drive
                .stage(StageRequest::new(data, Arc::clone(&record_key)))
                .await?,
        );
    }
    for _ in 0..blocks {
        for stage in &mut stages {
            stage.append(frame.clone()).await?;
        }
    }
    let finishing: Vec<_> = stages
        .into_iter()
        .map(|stage| tokio::spawn(stage.finish()))
        .collect();
    for finished in finishing {
        finished.await??;
    }
    Ok(())
}
