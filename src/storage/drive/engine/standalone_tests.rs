//! Damage to the only drive of an erasure set.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use super::batch::ALIGN;
use super::tests::{formatted_dir, identity, put, runtime, sequences, test_key};
use super::{DamagePolicy, LocalDrive, Options, verifier};
use crate::api::{Drive, Error, Status};
use crate::encryption::tests::secret;
use crate::files::{BootstrapFile, TempDir, format};

const SEGMENT: &str = "index/log/0000000000000001.log";
/// Inline sizes that give batches of one, three and two blocks.
const SIZES: [usize; 3] = [10, 9_000, 5_000];

fn standalone() -> TempDir {
    let dir = TempDir::new();
    format(dir.path(), &identity(), true, &secret(), Some(b"share")).unwrap();
    dir
}

fn open_with(path: &Path, on_damage: DamagePolicy) -> Result<LocalDrive, Error> {
    let mut options = Options {
        on_damage,
        ..Options::new(secret())
    };
    options.limits.max_segment_len = 1 << 20;
    LocalDrive::open(path, &identity(), &options)
}

fn open(path: &Path) -> LocalDrive {
    open_with(path, DamagePolicy::Refuse).unwrap()
}

fn fill(path: &Path) -> LocalDrive {
    let drive = open(path);
    // Lets the flush at startup pass, so that the records stay in the log's tail.
    drive.flush();
    for (sequence, size) in (1..).zip(SIZES) {
        runtime().block_on(put(&drive, &format!("{sequence}"), sequence, size));
    }
    drive
}

fn assert_complete(drive: &LocalDrive) {
    assert_eq!(drive.status(), Status::Online);
    for sequence in 1..=3 {
        assert_eq!(
            runtime().block_on(sequences(drive, &format!("{sequence}"))),
            [sequence]
        );
    }
}

fn zero_block(path: &Path, block: usize) {
    let file = File::options().write(true).open(path).unwrap();
    let len = ALIGN.min(file.metadata().unwrap().len() as usize - block * ALIGN);
    file.write_all_at(&vec![0; len], (block * ALIGN) as u64)
        .unwrap();
}

fn run_files(path: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(path.join("index/runs")).unwrap();
    entries.map(|entry| entry.unwrap().path()).collect()
}

fn wait_until(condition: impl Fn() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(120);
    while !condition() {
        assert!(Instant::now() < deadline);
        std::thread::sleep(Duration::from_millis(5));
    }
}

#[test]
fn replay_survives_the_loss_of_any_log_block() {
    let spare = ("index/log/0000000000000002.log", 0);
    for (file, block) in (0..10).map(|block| (SEGMENT, block)).chain([spare]) {
        let dir = standalone();
        fill(dir.path()).abandon();
        zero_block(&dir.path().join(file), block);
        let drive = open(dir.path());
        assert_complete(&drive);
        runtime().block_on(put(&drive, "later", 4, 10));
        drive.abandon();
        let drive = open(dir.path());
        assert_complete(&drive);
        assert_eq!(runtime().block_on(sequences(&drive, "later")), [4]);
    }
}

#[test]
fn verification_restores_the_log_byte_for_byte() {
    let dir = standalone();
    let drive = fill(dir.path());
    let path = dir.path().join(SEGMENT);
    let original = fs::read(&path).unwrap();
    let file = File::options().write(true).open(&path).unwrap();
    let header_bytes = (3 * ALIGN..3 * ALIGN + 256).step_by(4);
    for pos in (0..9 * ALIGN).step_by(1_021).chain(header_bytes) {
        file.write_all_at(&[original[pos] ^ 16], pos as u64)
            .unwrap();
        assert!(verifier::verify(&drive.checkpointer, usize::MAX).is_continue());
        assert!(fs::read(&path).unwrap() == original, "byte {pos}");
    }
}

#[test]
fn reads_reconstruct_damaged_and_unreadable_records() {
    let dir = standalone();
    let drive = fill(dir.path());
    for block in [1, 3, 7] {
        zero_block(&dir.path().join(SEGMENT), block);
        assert_complete(&drive);
    }
    drive.make_log_unreadable();
    assert_complete(&drive);
}

#[test]
fn torn_last_batch_is_not_damage() {
    let dir = standalone();
    fill(dir.path()).abandon();
    for block in [8, 9] {
        zero_block(&dir.path().join(SEGMENT), block);
    }
    let drive = open(dir.path());
    assert_eq!(drive.status(), Status::Online);
    assert_eq!(runtime().block_on(sequences(&drive, "2")), [2]);
}

#[test]
fn drive_without_redundancy_gains_it_when_opened() {
    // A member of a larger set has the files of a standalone drive that lost all its copies.
    let dir = formatted_dir();
    let donor = standalone();
    let path = dir.path();
    fill(path).close();
    BootstrapFile::SecretCopies.write(path, b"share").unwrap();
    fs::copy(donor.path().join("sarsen.json"), path.join("sarsen.json")).unwrap();
    let old = run_files(path).remove(0);
    let drive = open(path);
    wait_until(|| !old.exists());
    drive.abandon();
    for (extension, share_file) in [("run", "sarsen.secret"), ("copy", "sarsen.secret.copy")] {
        let run = run_files(path)[0].with_extension(extension);
        zero_block(&run, 0);
        zero_block(&path.join(share_file), 0);
        assert_eq!(
            BootstrapFile::SecretCopies.read(path).unwrap().unwrap(),
            b"share"
        );
        let drive = open(path);
        assert_complete(&drive);
        wait_until(|| drive.stats().repairs == 2);
        drive.abandon();
    }
    fs::remove_file(path.join("sarsen.secret")).unwrap();
    open(path).abandon();
    assert!(!path.join("sarsen.secret.copy").exists());
}

#[test]
fn damage_to_both_copies_is_listed_and_discarded_only_on_request() {
    let dir = standalone();
    let path = dir.path();
    fill(path).close();
    let runs = run_files(path);
    runs.iter().for_each(|run| zero_block(run, 0));
    assert!(open_with(path, DamagePolicy::Refuse).is_err());
    let loss = open_with(path, DamagePolicy::Inspect)
        .unwrap()
        .assess_loss();
    assert_eq!(
        loss.unwrap().unwrap().objects,
        ["1", "2", "3"].map(|key| (*test_key(key)).clone())
    );
    assert_eq!(run_files(path), runs);
    assert_eq!(
        open_with(path, DamagePolicy::Discard).unwrap().status(),
        Status::Rebuilding
    );
}

#[test]
fn open_drive_discards_a_lost_block_and_stops_voting_once_the_layout_has_parity() {
    let dir = standalone();
    fill(dir.path()).close();
    let options = Options::new(secret());
    let drive = LocalDrive::open(dir.path(), &identity(), &options).unwrap();
    options
        .has_parity
        .store(true, std::sync::atomic::Ordering::Relaxed);
    run_files(dir.path())
        .iter()
        .for_each(|run| zero_block(run, 0));
    drive.request_verification();
    wait_until(|| drive.status() == Status::Rebuilding);
}
