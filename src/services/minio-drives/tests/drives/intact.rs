//! Drives as MinIO left them.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use minio_drives::{Deployment, Error, Obstacle, SYSTEM_BUCKET, Secrets};
use sha2::{Digest, Sha256};

use crate::fixture::{Fixture, edit, files, keys, local, newest, open, read, walk};

const ALICE: &str = "config/iam/users/alice/identity.json";

#[tokio::test]
async fn each_release_is_read_as_minio_served_it() {
    for release in ["2023.08", "2024.02", "2024.12", "2025.01"] {
        let fixture = Fixture::unpack(release);
        let deployment = fixture.open().await;
        fixture.assert_complete(&deployment).await;
        let users = walk(&deployment, SYSTEM_BUCKET, "config/iam/users/", "").await;
        assert_eq!(keys(&users), [ALICE]);
        for (key, text) in [
            (ALICE, "alice-secret"),
            ("config/config.json", "compression"),
        ] {
            let file = deployment.read_system_file(key).await.unwrap().unwrap();
            assert!(str::from_utf8(&file).unwrap().contains(text), "{release}");
        }
    }
}

#[tokio::test]
async fn pools_are_merged_during_a_decommission_in_any_order() {
    let fixture = Fixture::unpack("pools");
    let mut drives = fixture.drives();
    drives.reverse();
    drives.swap(1, 10);
    let deployment = open(&drives).await.unwrap();
    assert_eq!(deployment.sets().len(), 3);
    fixture.assert_complete(&deployment).await;
}

#[tokio::test]
async fn missing_pool_is_refused() {
    let fixture = Fixture::unpack("pools");
    let error = open(&fixture.drives()[4..]).await.unwrap_err().to_string();
    assert!(error.contains("MinIO ran with the pools"), "{error}");
    (1..=4).for_each(|drive| fixture.wipe(drive));
    let error = open(&fixture.drives()).await.unwrap_err().to_string();
    assert!(error.contains("01: it has no format.json"), "{error}");
}

#[tokio::test]
async fn walk_starts_at_any_prefix_and_marker() {
    let fixture = Fixture::unpack("2024.02");
    let deployment = fixture.open().await;
    let all = Vec::from_iter(fixture.expected["plain"].keys().map(String::as_str));
    let others = [
        "", "a.", "a/", "a/b!", "dir", "dir/\0", "large/", "sum//", "z",
    ];
    for prefix in [
        "", "a", "a/", "a/b", "a/b/", "dir/", "large/b", "a//", "../", "none/",
    ] {
        for after in all.iter().chain(&others) {
            let wanted = all
                .iter()
                .filter(|key| key.starts_with(prefix) && *key > after);
            let found = keys(&walk(&deployment, "plain", prefix, after).await);
            assert_eq!(
                found,
                Vec::from_iter(wanted.copied()),
                "{prefix:?} after {after:?}"
            );
        }
    }
}

#[tokio::test]
async fn ranges_equal_the_whole() {
    let fixture = Fixture::unpack("2023.08");
    let deployment = fixture.open().await;
    let plain = ["large", "inline", "parts", "text.log", "parts.log"].map(|key| ("plain", key));
    let sealed = ["packages", "s3.log", "parts.log"].map(|key| ("sealed", key));
    for (bucket, key) in plain.into_iter().chain(sealed) {
        let version = newest(&deployment, bucket, key).await;
        let whole = read(&deployment, &version, 0..version.size).await.unwrap();
        let edges = [1, 1 << 16, 1 << 20, 3 << 20, 5 << 20, 8 << 20, whole.len()];
        for edge in edges.into_iter().filter(|edge| *edge <= whole.len()) {
            for start in [edge - 1, edge] {
                let range = read(&deployment, &version, start as u64..edge as u64 + 70_000).await;
                let expected = &whole[start..whole.len().min(edge + 70_000)];
                assert!(range.unwrap() == expected, "{key} from {start}");
            }
        }
    }
}

#[tokio::test]
async fn parts_keep_their_numbers_sizes_and_checksums() {
    let fixture = Fixture::unpack("2025.01");
    let deployment = fixture.open().await;
    let sizes = async |bucket, key| {
        let parts = newest(&deployment, bucket, key).await.parts;
        Vec::from_iter(parts.iter().map(|part| (part.number, part.size)))
    };
    assert_eq!(
        sizes("plain", "parts").await,
        [(2, (5 << 20) + 1), (7, 1000)]
    );
    assert_eq!(sizes("sealed", "parts.log").await, [(1, 5 << 20), (4, 100)]);
    assert_eq!(sizes("sealed", "one-part").await, [(3, 100)]);
    let version = newest(&deployment, "plain", "parts").await;
    let last = read(&deployment, &version, (5 << 20) + 1..u64::MAX)
        .await
        .unwrap();
    assert_eq!(
        version.parts[1].checksum,
        Some(BASE64_STANDARD.encode(Sha256::digest(last)))
    );
    assert!(version.checksum.unwrap().composite);
    assert!(
        !newest(&deployment, "plain", "sum/full")
            .await
            .checksum
            .unwrap()
            .composite
    );
}

#[tokio::test]
async fn missing_or_wrong_master_key_is_named() {
    let fixture = Fixture::unpack("2024.02");
    let wrong = format!("fixture-key:{}", BASE64_STANDARD.encode([7; 32]));
    for kms_secret_key in [None, Some(wrong)] {
        let opened = Deployment::open(local(&fixture.drives()), Secrets { kms_secret_key });
        let deployment = opened.await.unwrap();
        let obstacle = Obstacle::MasterKey("fixture-key".to_owned());
        let version = newest(&deployment, "sealed", "kms").await;
        assert_eq!(
            (version.size, &version.obstacle),
            (100, &Some(obstacle.clone()))
        );
        let error = Error::Unreadable(obstacle);
        assert_eq!(read(&deployment, &version, 0..1).await.unwrap_err(), error);
        assert_eq!(deployment.read_system_file(ALICE).await.unwrap_err(), error);
    }
}

#[tokio::test]
async fn tiered_versions_are_named_and_deleted_ones_hidden() {
    let fixture = Fixture::unpack("remote");
    let deployment = fixture.open().await;
    let tiered = walk(&deployment, "tiered", "", "").await;
    assert_eq!(keys(&tiered), ["cold", "restored"]);
    assert_eq!(
        tiered[0].versions[0].obstacle,
        Some(Obstacle::Tiered("COLD".to_owned()))
    );
    let restored = read(&deployment, &tiered[1].versions[0], 0..u64::MAX).await;
    assert_eq!(restored.unwrap().len(), 200_000);
    let replicated = deployment
        .object("replicated", "key")
        .await
        .unwrap()
        .unwrap();
    assert_eq!(replicated.versions.len(), 1);
    assert_eq!(
        read(&deployment, &replicated.versions[0], 0..9)
            .await
            .unwrap(),
        b"kept"
    );
}

#[tokio::test]
async fn unknown_metadata_makes_a_version_unreadable() {
    let fixture = Fixture::unpack("remote");
    let deployment = fixture.open().await;
    let path = fixture.drive(1).join("replicated/key/xl.meta");
    for (known, unknown) in [("inline-data", "new-feature"), ("PartETags", "NewFields")] {
        edit(&path, |file| {
            while let Some(at) = file
                .windows(known.len())
                .position(|text| text == known.as_bytes())
            {
                file[at..at + known.len()].copy_from_slice(unknown.as_bytes());
            }
            let end = 13 + u32::from_be_bytes(file[9..13].try_into().unwrap()) as usize;
            let checksum = twox_hash::XxHash64::oneshot(0, &file[13..end]) as u32;
            file[end + 1..end + 5].copy_from_slice(&checksum.to_be_bytes());
        });
        let object = deployment
            .object("replicated", "key")
            .await
            .unwrap()
            .unwrap();
        let obstacle = object
            .obstacle
            .or_else(|| object.versions[0].obstacle.clone());
        assert!(matches!(obstacle, Some(Obstacle::Unsupported(cause)) if cause.contains(unknown)));
    }
}

#[tokio::test]
async fn removal_frees_one_key_and_keeps_those_below() {
    for (name, bucket, first) in [("2024.02", "plain", "large"), ("pools", "pools", "many")] {
        let mut fixture = Fixture::unpack(name);
        let deployment = fixture.open().await;
        deployment.remove(bucket, first).await.unwrap();
        fixture.expected.get_mut(bucket).unwrap().remove(first);
        fixture.assert_complete(&deployment).await;
        for key in fixture.expected[bucket].keys() {
            deployment.remove(bucket, key).await.unwrap();
            deployment.remove(bucket, key).await.unwrap();
        }
        for dir in fixture.drives().iter().map(|drive| drive.join(bucket)) {
            let left = dir.read_dir().map_or(0, Iterator::count);
            assert_eq!(left, 0, "{:?}", files(&dir));
        }
    }
}
