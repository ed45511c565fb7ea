//! Paths and large directories of a local drive.

use std::fs;
use std::os::unix::fs::symlink;

use minio_drives::{DriveError, DriveFiles, Layout, LocalDrive, RESPONSE_LEN_MAX};
use tempfile::TempDir;

use crate::fixture::{Fixture, keys, walk, write};

#[tokio::test]
async fn paths_cannot_leave_the_drive_or_reach_sarsens_data() {
    let home = TempDir::new().unwrap();
    let files = [
        "outside/dir/file",
        "drive/.sarsen-data/dir/file",
        "drive/bucket/file",
    ];
    files
        .iter()
        .for_each(|file| write(&home.path().join(file), "data"));
    symlink(home.path().join("outside"), home.path().join("drive/link")).unwrap();
    let drive = LocalDrive::new(home.path().join("drive"));
    assert_eq!(
        drive.read("bucket/file".to_owned(), 1, 9).await.unwrap(),
        "ata"
    );
    let absolute = home.path().join("outside/dir").display().to_string();
    for dir in [
        "../outside/dir",
        "bucket/../../outside/dir",
        "link/dir",
        ".sarsen-data/dir",
        "./.sarsen-data/dir",
        &absolute,
    ] {
        let (file, layout) = (format!("{dir}/file"), Layout::Plain);
        let errors = [
            drive.read(file.clone(), 0, 4).await.err(),
            drive
                .list(dir.to_owned(), String::new(), layout)
                .await
                .err(),
            drive
                .entries(dir.to_owned(), vec!["file".to_owned()], layout)
                .await
                .err(),
            drive
                .entries(String::new(), vec![file.clone()], layout)
                .await
                .err(),
            drive.remove(file, layout).await.err(),
        ];
        assert!(
            errors
                .iter()
                .all(|error| matches!(error, Some(DriveError::Failed(_)))),
            "{dir}: {errors:?}"
        );
    }
    assert!(files.iter().all(|file| home.path().join(file).exists()));
}

#[tokio::test]
async fn walk_spans_pages_that_differ_between_drives() {
    let fixture = Fixture::unpack("2024.02");
    let name = |number: usize| format!("{number:05}{}", "x".repeat(249));
    let count = RESPONSE_LEN_MAX / 255 + 300;
    let mut expected = Vec::new();
    for number in 0..count {
        // The first drive has every directory, so its page ends before that of the second.
        let is_object = number % 1000 == 0 || number > count - 600;
        for drive in fixture.drives().iter().take(if is_object { 2 } else { 1 }) {
            let dir = drive.join("wide").join(name(number));
            fs::create_dir_all(&dir).unwrap();
            if is_object {
                fs::hard_link(drive.join("plain/empty/xl.meta"), dir.join("xl.meta")).unwrap();
            }
        }
        expected.extend(is_object.then(|| name(number)));
    }
    assert!(keys(&walk(&fixture.open().await, "wide", "", "").await) == expected);
}
