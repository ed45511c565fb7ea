//! Tests of drives whose index runs and metadata KV are in a metadata directory.

use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use types::DataLocation;

use super::disk_full_tests::tombstone;
use super::tests::{
    commit, commit_file, formatted_dir, identity, open_drive, put, runtime, sequences, wait_until,
};
use super::{LocalDrive, Options, RebuildState};
use crate::api::{Drive, Error, MetaWrite, Status};
use crate::encryption::tests::secret;
use crate::files::{MetadataDir, TempDir, TestMount};
use crate::suite::{DriveFactory, run_conformance_suite};

/// A formatted drive and a metadata directory.
struct Fixture {
    drive: TempDir,
    ssd: TempDir,
}

impl Fixture {
    fn new() -> Self {
        let (drive, ssd) = (formatted_dir(), TempDir::new());
        Self { drive, ssd }
    }

    /// Returns a closed drive with the object `a` and the vote 1.
    fn populated() -> Self {
        let fixture = Self::new();
        let drive = fixture.open();
        runtime().block_on(put(&drive, "a", 1, 10));
        write_vote(&drive, 1).unwrap();
        drive.close();
        fixture
    }

    fn open(&self) -> LocalDrive {
        open_with(self.drive.path(), Some(self.ssd.path()), false).unwrap()
    }

    fn open_to_rebuild(&self) -> LocalDrive {
        open_with(self.drive.path(), Some(self.ssd.path()), true).unwrap()
    }

    /// Returns the path of an entry in the drive's subdirectory.
    fn external(&self, name: &str) -> PathBuf {
        let subdirectory = self.ssd.path().join(identity().drive.to_string());
        subdirectory.join(name)
    }

    /// Asserts that opening fails with `reason` and changes no file of the drive.
    #[track_caller]
    fn assert_refused(&self, dir: Option<&Path>, may_rebuild: bool, reason: &str) {
        let files = || {
            let read = |name: String| (fs::read(self.drive.path().join(&name)).ok(), name);
            Vec::from_iter(self.drive.listing().into_iter().map(read))
        };
        let before = files();
        let error = open_with(self.drive.path(), dir, may_rebuild).err();
        let error = error.expect("the drive opened").to_string();
        assert!(error.contains(reason), "{error}");
        assert!(files() == before, "the drive was changed");
    }
}

fn open_with(path: &Path, dir: Option<&Path>, may_rebuild: bool) -> Result<LocalDrive, Error> {
    let mut options = Options::new(secret());
    options.metadata_dir = dir.map(|dir| {
        let mut dir = MetadataDir::open(dir).unwrap();
        dir.may_rebuild = may_rebuild;
        dir
    });
    LocalDrive::open(path, &identity(), &options)
}

fn write_vote(drive: &LocalDrive, vote: u8) -> Result<(), Error> {
    let key = Bytes::from_static(b"raft/vote");
    let value = Some(Bytes::from(vec![vote]));
    runtime().block_on(async { drive.meta_write(vec![MetaWrite { key, value }]).await })
}

fn read_vote(drive: &LocalDrive) -> Result<Option<u8>, Error> {
    let found = runtime().block_on(async { drive.meta_scan(Bytes::from_static(b"raft/")).await });
    Ok(found?.first().map(|(_, value)| value[0]))
}

#[track_caller]
fn assert_intact(drive: &LocalDrive) {
    assert_eq!(drive.status(), Status::Online);
    assert_eq!(runtime().block_on(sequences(drive, "a")), [1]);
    assert_eq!(read_vote(drive), Ok(Some(1)));
}

fn copy_tree(source: &Path, target: &Path) {
    let mut command = std::process::Command::new("cp");
    let status = command.arg("-aT").arg(source).arg(target).status();
    assert!(status.unwrap().success());
}

fn replace_tree(target: &Path, source: &Path) {
    fs::remove_dir_all(target).unwrap();
    copy_tree(source, target);
}

struct Factory(Vec<Fixture>);

impl Factory {
    /// Opening blocks on replies, which an async context does not allow.
    fn open(&self) -> Arc<dyn Drive> {
        let open = || self.0.last().unwrap().open();
        Arc::new(std::thread::scope(|scope| {
            scope.spawn(open).join().unwrap()
        }))
    }
}

impl DriveFactory for Factory {
    async fn create(&mut self) -> Arc<dyn Drive> {
        self.0.push(Fixture::new());
        self.open()
    }

    async fn reopen(&mut self, drive: Arc<dyn Drive>) -> Arc<dyn Drive> {
        drop(drive);
        self.open()
    }
}

#[test]
fn drive_with_metadata_dir_passes_conformance_suite() {
    runtime().block_on(run_conformance_suite(&mut Factory(Vec::new())));
}

#[test]
fn kv_write_is_durable_while_the_drives_committer_is_blocked() {
    let fixture = Fixture::new();
    let drive = fixture.open();
    runtime().block_on(put(&drive, "a", 1, 10));
    let guard = drive.shared.batch_lock.lock();
    assert_eq!(write_vote(&drive, 1), Ok(()));
    drop(guard);
    drive.abandon();
    assert_intact(&fixture.open());
}

#[test]
fn existing_index_moves_even_after_a_crash_at_either_side_of_the_commit() {
    let fixture = Fixture::new();
    let drive = open_drive(fixture.drive.path());
    runtime().block_on(put(&drive, "a", 1, 10));
    drive.flush();
    write_vote(&drive, 9).unwrap();
    drive.abandon();
    let original = TempDir::new();
    copy_tree(fixture.drive.path(), original.path());

    // The copy exists, but the drive does not refer to it and is used again without it.
    fixture.open().abandon();
    replace_tree(fixture.drive.path(), original.path());
    let drive = open_drive(fixture.drive.path());
    write_vote(&drive, 1).unwrap();
    drive.abandon();

    // The drive refers to the copy, and still has the originals.
    let drive = open_drive(fixture.drive.path());
    let dir = MetadataDir::open(fixture.ssd.path()).unwrap();
    super::external::move_to(&drive, &dir, &Options::new(secret())).unwrap();
    drive.abandon();
    let original_runs = fixture.drive.path().join("index/runs");
    assert!(original_runs.exists());

    let drive = fixture.open();
    assert_intact(&drive);
    assert!(!original_runs.exists());
    assert_eq!(drive.shared.read_meta(b"raft/"), Ok(Vec::new()));
}

#[test]
fn drive_keeps_its_index_if_the_move_fails() {
    let fixture = Fixture::new();
    fs::write(
        fixture.external("").components().as_path(),
        "not a directory",
    )
    .unwrap();
    let drive = fixture.open();
    assert_eq!(
        (drive.status(), drive.metadata_device()),
        (Status::Online, None)
    );
}

#[test]
fn absent_wrong_or_foreign_directory_is_refused() {
    let fixture = Fixture::populated();
    fixture.assert_refused(None, true, "start with --metadata-dir");
    let other = TempDir::new();
    fixture.assert_refused(Some(other.path()), true, "does not hold the drive's index");
    let foreign = Fixture::populated();
    fixture.assert_refused(Some(foreign.ssd.path()), true, "belongs to another drive");
    assert_intact(&fixture.open());
}

#[test]
fn directory_can_move_to_another_path() {
    let fixture = Fixture::populated();
    let other = TempDir::new();
    copy_tree(fixture.ssd.path(), other.path());
    assert_intact(&open_with(fixture.drive.path(), Some(other.path()), false).unwrap());
    fixture.assert_refused(None, false, other.path().to_str().unwrap());
}

#[test]
fn lost_directory_is_refused_or_forces_a_rebuild_that_keeps_shard_files() {
    let fixture = Fixture::populated();
    let drive = fixture.open();
    runtime().block_on(commit_file(&drive, "file", 2, DataLocation::File));
    drive.close();
    drop(drive);
    let old = TempDir::new();
    copy_tree(fixture.ssd.path(), old.path());
    fs::remove_dir_all(fixture.external("")).unwrap();
    fixture.assert_refused(Some(fixture.ssd.path()), false, "missing or outdated");

    let drive = fixture.open_to_rebuild();
    assert_eq!(
        (drive.status(), read_vote(&drive)),
        (Status::Rebuilding, Ok(None))
    );
    assert_eq!(drive.stats().log_bytes_live, 0, "the old log is garbage");
    drive.abandon();
    assert_eq!(fixture.open().status(), Status::Rebuilding);
    let is_shard = |name: &&String| name.starts_with("shards/") && name.ends_with(".0");
    assert_eq!(fixture.drive.listing().iter().filter(is_shard).count(), 1);

    replace_tree(fixture.ssd.path(), old.path());
    fixture.assert_refused(Some(fixture.ssd.path()), true, "was replaced");
}

#[test]
fn outdated_runs_are_refused_until_their_subdirectory_is_removed() {
    let fixture = Fixture::populated();
    let old = TempDir::new();
    copy_tree(fixture.ssd.path(), old.path());
    let drive = fixture.open();
    runtime().block_on(put(&drive, "b", 2, 10));
    drive.close();
    drop(drive);
    replace_tree(fixture.ssd.path(), old.path());
    fixture.assert_refused(Some(fixture.ssd.path()), true, "missing or outdated");
    fs::remove_dir_all(fixture.external("")).unwrap();
    assert_eq!(fixture.open_to_rebuild().status(), Status::Rebuilding);
}

/// Writes to the KV engine, and crashes once the drive has recorded its position.
fn advance_kv(fixture: &Fixture) {
    let drive = fixture.open();
    let recorded = || drive.shared.read_meta(b"drive/kv-position").unwrap();
    let before = recorded();
    write_vote(&drive, 1).unwrap();
    wait_until(|| recorded() != before);
    drive.abandon();
}

#[test]
fn outdated_copy_with_all_runs_is_refused_until_the_current_directory_returns() {
    let fixture = Fixture::populated();
    let (old, current) = (TempDir::new(), TempDir::new());
    copy_tree(fixture.ssd.path(), old.path());
    advance_kv(&fixture);
    copy_tree(fixture.ssd.path(), current.path());
    replace_tree(fixture.ssd.path(), old.path());
    let error = open_with(fixture.drive.path(), Some(fixture.ssd.path()), true).err();
    assert!(error.is_some_and(|error| error.to_string().contains("missing or outdated")));
    replace_tree(fixture.ssd.path(), current.path());
    assert_intact(&fixture.open());
}

#[test]
fn damaged_kv_forces_one_rebuild() {
    for lost in ["kv/index", "kv/index/log"] {
        let fixture = Fixture::populated();
        advance_kv(&fixture);
        fs::remove_dir_all(fixture.external(lost)).unwrap();
        fixture.open().abandon();

        let drive = fixture.open();
        assert_eq!(drive.status(), Status::Rebuilding);
        let activate = async { drive.set_rebuild_state(RebuildState::InSync).await };
        runtime().block_on(activate).unwrap();
        drive.close();
        drop(drive);
        assert_eq!(fixture.open().status(), Status::Online);
    }
}

#[test]
fn kv_that_discards_records_takes_the_drive_offline_until_it_rebuilds() {
    let fixture = Fixture::populated();
    let drive = fixture.open();
    let kv = drive.shared.kv_engine().unwrap();
    let discard = async { kv.set_rebuild_state(RebuildState::Rebuilding).await };
    runtime().block_on(discard).unwrap();
    assert!(matches!(read_vote(&drive), Err(Error::Offline(_))));
    assert!(matches!(write_vote(&drive, 2), Err(Error::Offline(_))));
    assert!(matches!(drive.status(), Status::Offline(_)) && drive.is_failed());
    drive.abandon();
    assert_eq!(fixture.open().status(), Status::Rebuilding);
}

#[test]
fn no_write_is_acknowledged_after_the_directory_is_detached() {
    type Request = fn(&LocalDrive) -> Result<(), Error>;
    let requests: [Request; 3] = [
        |drive| write_vote(drive, 2),
        |drive| runtime().block_on(async { drive.commit(commit("b", 2, 10)).await.map(drop) }),
        |drive| runtime().block_on(async { drive.check_files().await }),
    ];
    for request in requests {
        let fixture = Fixture::populated();
        let drive = fixture.open();
        let away = fixture.ssd.path().join("away");
        fs::rename(fixture.external(""), &away).unwrap();
        assert!(matches!(request(&drive), Err(Error::Offline(_))));
        assert!(matches!(drive.status(), Status::Offline(_)));
        drive.abandon();
        fs::rename(away, fixture.external("")).unwrap();
        assert_eq!(fixture.open().status(), Status::Online);
    }
}

#[test]
fn removal_spares_open_drives_and_other_deployments() {
    let fixture = Fixture::populated();
    let dir = MetadataDir::open(fixture.ssd.path()).unwrap();
    let (deployment, id) = (identity().deployment, identity().drive);
    let other = types::DeploymentId::from_bytes([9; 16]);
    assert!(!dir.remove_obsolete(other, id).unwrap());
    let drive = fixture.open();
    assert!(dir.remove_obsolete(deployment, id).is_err());
    assert_intact(&drive);
    drive.abandon();
    assert_eq!(dir.list_drives().unwrap(), [id]);
    assert!(dir.remove_obsolete(deployment, id).unwrap());
    assert_eq!(fixture.ssd.listing(), [""; 0]);
}

#[test]
#[ignore = "needs root"]
fn missing_mount_is_not_a_loss() {
    let (fixture, ssd) = (Fixture::new(), TestMount::new("64m"));
    let drive = open_with(fixture.drive.path(), Some(ssd.path()), true).unwrap();
    drive.abandon();
    ssd.unmount();
    fixture.assert_refused(Some(ssd.path()), true, "is not mounted");
}

#[test]
#[ignore = "needs root"]
fn full_directory_rejects_objects_but_accepts_deletions_and_kv_writes() {
    let (dir, ssd) = (formatted_dir(), TestMount::new("64m"));
    let open = || open_with(dir.path(), Some(ssd.path()), false).unwrap();
    let drive = open();
    runtime().block_on(put(&drive, "a", 1, 10));
    let filler = ssd.path().join("filler");
    let mut file = fs::File::create(&filler).unwrap();
    while file.write_all(&[1; 4096]).is_ok() {}
    drop(file);
    wait_until(|| drive.status() == Status::Full);
    let put_b =
        |drive: &LocalDrive| runtime().block_on(async { drive.commit(commit("b", 3, 10)).await });
    assert_eq!(put_b(&drive).err(), Some(Error::Full));
    let delete = async { drive.commit(tombstone("c", 2)).await };
    runtime().block_on(delete).unwrap();
    write_vote(&drive, 1).unwrap();
    drive.close();
    drop(drive);

    let drive = open();
    assert_eq!(drive.rebuild_state(), RebuildState::InSync);
    fs::remove_file(filler).unwrap();
    wait_until(|| drive.status() == Status::Online);
    assert_intact(&drive);
    put_b(&drive).unwrap();
}
