//! Drives that are stale, missing, damaged or mixed up.

use std::fs;
use std::path::{Path, PathBuf};

use minio_drives::{Deployment, Error, Obstacle};

use crate::fixture::{Fixture, edit, files, newest, open, read, walk, write};

/// Five drives: three data shards and two parity shards.
fn five_drives() -> Fixture {
    let mut fixture = Fixture::unpack("2024.12");
    // Its single parity shard does not cover the damage of these tests.
    for drive in fixture.drives() {
        fs::remove_dir_all(drive.join("plain/reduced")).unwrap();
    }
    fixture.expected.get_mut("plain").unwrap().remove("reduced");
    fixture
}

fn object_files(drive: &Path) -> Vec<PathBuf> {
    ["plain", "versions", "locked"]
        .iter()
        .flat_map(|bucket| files(&drive.join(bucket)))
        .collect()
}

/// Returns the shard file of `plain/large`, which has three blocks.
fn large_shard(fixture: &Fixture, drive: usize) -> PathBuf {
    let files = files(&fixture.drive(drive).join("plain/large"));
    files
        .into_iter()
        .find(|file| file.ends_with("part.1"))
        .unwrap()
}

async fn read_large(deployment: &Deployment) -> Result<Vec<u8>, Error> {
    read(
        deployment,
        &newest(deployment, "plain", "large").await,
        0..u64::MAX,
    )
    .await
}

fn assert_damaged(result: Result<Vec<u8>, Error>, cause: &str) {
    let error = result.err().unwrap();
    assert!(
        matches!(&error, Error::Unreadable(Obstacle::Damaged(text)) if text.contains(cause)),
        "{error}"
    );
}

#[tokio::test]
async fn two_drives_of_five_may_be_missing() {
    let fixture = five_drives();
    for (first, second) in [(0, 1), (2, 4), (1, 3)] {
        let mut drives = fixture.drives();
        drives.remove(second);
        drives.remove(first);
        let deployment = open(&drives).await.unwrap();
        assert_eq!(deployment.sets()[0].drives[first], None);
        fixture.assert_complete(&deployment).await;
    }
    let error = open(&fixture.drives()[3..]).await.unwrap_err().to_string();
    assert!(error.contains("only 2 of the 5 drives"), "{error}");
}

#[tokio::test]
async fn stale_drives_neither_revive_nor_hide_versions() {
    let mut fixture = Fixture::unpack("2024.12");
    fixture.make_stale(1);
    fixture.make_stale(4);
    let deployment = fixture.open().await;
    fixture.assert_complete(&deployment).await;
    let mut walk = deployment.walk("plain", "deleted", "");
    assert!(walk.next().await.unwrap().is_none());
    assert_eq!(walk.leftovers(), 1);

    fixture = Fixture::unpack("2025.01");
    fixture.make_stale(1);
    fixture.wipe(2);
    let deployment = fixture.open().await;
    deployment.remove("plain", "reduced").await.unwrap();
    fixture.expected.get_mut("plain").unwrap().remove("reduced");
    fixture.assert_complete(&deployment).await;
}

#[tokio::test]
async fn version_that_a_stale_drive_has_stays_deleted_beside_damaged_metadata() {
    let fixture = Fixture::unpack("2025.01");
    fixture.make_stale(1);
    write(&fixture.drive(2).join("versions/history/xl.meta"), "");
    fixture.assert_complete(&fixture.open().await).await;
}

#[tokio::test]
async fn unfinished_write_is_passed_over() {
    let fixture = Fixture::unpack("2024.12");
    (2..=5).for_each(|drive| fixture.make_stale(drive));
    let deployment = fixture.open().await;
    assert!(deployment.object("plain", "added").await.unwrap().is_none());
    let version = newest(&deployment, "plain", "overwritten").await;
    assert_eq!(read(&deployment, &version, 0..9).await.unwrap(), b"old");
    assert!(
        !newest(&deployment, "versions", "suspended")
            .await
            .delete_marker
    );
}

#[tokio::test]
async fn flipped_truncated_and_lost_files_are_repaired() {
    let fixture = five_drives();
    for (round, drive) in [(0, 1), (1, 3)] {
        for (number, file) in (round..).zip(object_files(&fixture.drive(drive))) {
            let spot = |bytes: &[u8]| (number * 7919) % bytes.len();
            match number % 4 {
                0 => fs::remove_file(file).unwrap(),
                1 => edit(&file, |bytes| bytes.truncate(spot(bytes))),
                2 => edit(&file, |bytes| *bytes.last_mut().unwrap() ^= 1),
                _ => edit(&file, |bytes| {
                    let spot = spot(bytes);
                    bytes[spot] ^= 0x10;
                }),
            }
        }
    }
    fixture.assert_complete(&fixture.open().await).await;
}

#[tokio::test]
async fn each_block_is_repaired_by_itself_until_parity_runs_out() {
    let fixture = five_drives();
    let deployment = fixture.open().await;
    let whole = read_large(&deployment).await.unwrap();
    let flip =
        |drive, offset: usize| edit(&large_shard(&fixture, drive), |bytes| bytes[offset] ^= 1);
    for (drive, offset) in [(1, 0), (2, 100), (3, 400_000), (4, 400_000), (5, 700_000)] {
        flip(drive, offset);
    }
    assert!(read_large(&deployment).await.unwrap() == whole);
    flip(5, 400_000);
    assert_damaged(read_large(&deployment).await, "needs 3 shards, but only 2");
}

#[tokio::test]
async fn swapped_object_directories_are_read() {
    let fixture = five_drives();
    let [first, second, aside] = [(1, "plain"), (2, "plain"), (1, ".aside")]
        .map(|(drive, name)| fixture.drive(drive).join(name));
    for (from, to) in [(&first, &aside), (&second, &first), (&aside, &second)] {
        fs::rename(from, to).unwrap();
    }
    fixture.assert_complete(&fixture.open().await).await;
}

#[tokio::test]
async fn misplaced_shard_files_never_give_wrong_data() {
    // With two data and two parity shards, every exchange has a second explanation.
    for (name, corrects_exchanges) in [("2024.12", true), ("2025.01", false)] {
        let fixture = Fixture::unpack(name);
        let deployment = fixture.open().await;
        let whole = read_large(&deployment).await.unwrap();
        let drives = fixture.drives().len();
        let paths = Vec::from_iter((1..=drives).map(|drive| large_shard(&fixture, drive)));
        let shards = Vec::from_iter(paths.iter().map(|path| fs::read(path).unwrap()));
        for (first, second) in
            (0..drives).flat_map(|last| (0..last).map(move |first| (first, last)))
        {
            write(&paths[first], &shards[second]);
            assert!(read_large(&deployment).await.unwrap() == whole);
            write(&paths[second], &shards[first]);
            match read_large(&deployment).await {
                Err(error) if !corrects_exchanges => assert_damaged(Err(error), "contradict"),
                result => assert!(result.unwrap() == whole, "{name}: {first} and {second}"),
            }
            write(&paths[first], &shards[first]);
            write(&paths[second], &shards[second]);
        }
    }
}

#[tokio::test]
async fn metadata_beyond_repair_is_reported() {
    let fixture = five_drives();
    for (key, drives) in [("a", 3), ("a0", 5)] {
        for drive in 1..=drives {
            write(
                &fixture.drive(drive).join(format!("plain/{key}/xl.meta")),
                "",
            );
        }
    }
    let objects = walk(&fixture.open().await, "plain", "a", "").await;
    let reported = objects.iter().filter(|object| object.obstacle.is_some());
    assert_eq!(
        Vec::from_iter(reported.map(|object| &object.key)),
        ["a", "a0"]
    );
    assert!(objects.iter().any(|object| object.key == "a/b/c"));
}

#[tokio::test]
async fn what_healing_drives_lack_is_not_taken_for_deleted() {
    let fixture = five_drives();
    for drive in (1..=3).map(|drive| fixture.drive(drive)) {
        fs::remove_dir_all(drive.join("plain")).unwrap();
        write(&drive.join(".minio.sys/buckets/.healing.bin"), "healing");
    }
    let deployment = fixture.open().await;
    assert!(
        deployment
            .buckets()
            .await
            .unwrap()
            .contains(&"plain".to_owned())
    );
    assert_damaged(read_large(&deployment).await, "only 2 of 5 drives");
}

#[tokio::test]
async fn foreign_copied_and_misdescribed_drives_are_not_used() {
    let (fixture, foreign) = (five_drives(), Fixture::unpack("remote"));
    let mut drives = fixture.drives();
    drives[0] = foreign.drive(1);
    drives[1] = fixture.drive(3);
    let deployment = open(&drives).await.unwrap();
    assert_eq!(deployment.unused_drives().len(), 2);
    fixture.assert_complete(&deployment).await;

    edit(&fixture.drive(1).join(".minio.sys/format.json"), |file| {
        let last_id = file.iter().rposition(|byte| *byte == b'-').unwrap();
        file[last_id] = b'0';
    });
    let deployment = fixture.open().await;
    assert!(deployment.unused_drives()[0].reason.contains("differs"));
}
