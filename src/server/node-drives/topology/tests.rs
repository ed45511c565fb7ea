//! Tests of the copies of the cluster secret on one node of a cluster.

use std::fs;
use std::path::Path;

use cluster_state::ClusterSecret;

use super::*;
use crate::directories::{drive_format, map_drives};
use crate::discovery::tests::{DEPLOYMENT, start};

/// Returns whether these drives of node 1 yield its shares in `sarsen.secret`, and the secret from
/// those of level 9.
fn recoverable(dir: &Path, drives: &[usize]) -> (bool, bool) {
    let paths = Vec::from_iter(drives.iter().map(|drive| dir.join(format!("1/{drive}"))));
    let found = Vec::from_iter(paths.iter().map(|path| drive::inspect(path)));
    let formats = found.iter().map(|found| drive_format(found).unwrap());
    let drives = Vec::from_iter(paths.iter().map(PathBuf::as_path).zip(formats));
    let level_9 = map_drives(&drives, shares::read_from_drive).concat();
    let has_secret = ClusterSecret::combine(&level_9).is_some();
    (!read_node_shares(&drives).is_empty(), has_secret)
}

/// Simulates the change of threshold when drives are added or removed.
#[test]
fn secret_survives_any_drive_failure_during_redistribution() {
    for (failing, step) in (1..=4).flat_map(|drive| [(drive, 0), (drive, 1)]) {
        let dir = tempfile::tempdir().unwrap();
        let topology = start(dir.path(), 1, Some(DEPLOYMENT)).unwrap();
        let all: Vec<_> = topology.local_handles().cloned().collect();
        let recovers_secret = |drives: &[usize]| recoverable(dir.path(), drives).1;
        let (from, to) = [(&all[..], &all[..2]), (&all[..2], &all[..])][step];
        assert!(topology.distribute_level_9_shares(from));
        let obstacle = dir.path().join(format!("1/{failing}/sarsen.share.new"));
        fs::create_dir(&obstacle).unwrap();
        assert!(!topology.distribute_level_9_shares(to), "{failing} {step}");
        assert!(recovers_secret(&[1, 2]), "{failing} {step}");
        fs::remove_dir(obstacle).unwrap();
        assert!(topology.distribute_level_9_shares(to));
        let recovered = (recovers_secret(&[1]), recovers_secret(&[3, 4]));
        assert_eq!(recovered, (step == 0, step == 1), "{failing} {step}");
    }
}

#[test]
fn old_copies_stay_until_peers_confirm_the_new_ones() {
    let dir = tempfile::tempdir().unwrap();
    let mut topology = start(dir.path(), 1, Some(DEPLOYMENT)).unwrap();
    topology.secret_location = SecretLocation::File(dir.path().join("cluster-secret"));
    assert!(topology.distribute_level_9_shares(&topology.share_holders()));
    for password in ["first", "second"] {
        let stored = topology.store_secret(
            &topology.cipher.history().current(),
            password,
            drive::FormatLevel::V10,
        );
        assert_eq!((stored.is_written, stored.is_confirmed), (true, false));
    }
    assert_eq!(recoverable(dir.path(), &[1, 2]), (true, true));
    let held = secret_copies::read_file(DEPLOYMENT, &dir.path().join("1/1")).unwrap();
    assert_eq!(held.iter().filter(|share| share.is_encrypted()).count(), 2);
}

#[test]
fn unreadable_shares_are_not_overwritten() {
    let dir = tempfile::tempdir().unwrap();
    let mut topology = start(dir.path(), 1, Some(DEPLOYMENT)).unwrap();
    topology.secret_location = SecretLocation::File(dir.path().join("cluster-secret"));
    let secret = topology.cipher.history().current();
    let store = || topology.store_secret(&secret, "password", drive::FormatLevel::V10);
    // Reading a link to itself fails, but replacing it does not.
    let path = dir.path().join("1/1/sarsen.secret");
    let _ = fs::remove_file(&path);
    std::os::unix::fs::symlink(&path, &path).unwrap();
    assert!(!store().is_written);
    assert!(path.is_symlink());
    fs::remove_file(&path).unwrap();
    fs::write(&path, "damaged").unwrap();
    assert!(store().is_written);
}
