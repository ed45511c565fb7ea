//! Formats that no packaged release writes. `FORMAT.md` says where they are known from.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::symlink;

use minio_drives::Obstacle;
use tempfile::TempDir;

use crate::fixture::{Fixture, edit, keys, newest, open, read, walk, write};

/// Rewrites an `xl.meta` of one version in the format 1.`minor`.
fn downgrade(file: &mut Vec<u8>, minor: u8) {
    let end = 13 + u32::from_be_bytes(file[9..13].try_into().unwrap()) as usize;
    let header_end = 18 + usize::from(file[17]);
    let body = [b"\x81\xa8Versions\x91", &file[header_end + 3..end]].concat();
    let checksum = (twox_hash::XxHash64::oneshot(0, &body) as u32).to_be_bytes();
    let (len, inline) = ((body.len() as u32).to_be_bytes(), &file[end + 5..]);
    *file = match minor {
        0 => [b"XL2 1   ", &body[..]].concat(),
        1 => [b"XL2 \x01\0\x01\0\xc6", &len[..], &body, inline].concat(),
        _ => [
            b"XL2 \x01\0\x02\0\xc6",
            &len[..],
            &body,
            b"\xce",
            &checksum,
            inline,
        ]
        .concat(),
    };
}

#[tokio::test]
async fn older_xl_meta_is_read_and_xl_json_is_named() {
    let fixture = Fixture::unpack("2024.02");
    for drive in fixture.drives() {
        for (key, minor) in [("large", 0), ("inline", 1), ("headers", 2)] {
            edit(&drive.join(format!("plain/{key}/xl.meta")), |file| {
                downgrade(file, minor)
            });
        }
    }
    let deployment = fixture.open().await;
    fixture.assert_complete(&deployment).await;
    for drive in fixture.drives() {
        write(
            &drive.join("plain/old/xl.json"),
            r#"{"version":"1.0.1","format":"xl","erasure":{}}"#,
        );
    }
    let old = walk(&deployment, "plain", "old", "").await;
    assert_eq!(old[0].versions[0].obstacle, Some(Obstacle::Legacy));
}

#[tokio::test]
async fn plain_files_are_read_with_and_without_fs_json() {
    let home = TempDir::new().unwrap();
    let path = |name: &str| home.path().join(name);
    let describe = |key: &str, rest: &str| {
        let start = r#"{"version":"1.0.2","checksum":{"algorithm":"","blocksize":0,"hashes":null}"#;
        write(
            &path(&format!(".minio.sys/buckets/files/{key}/fs.json")),
            format!("{start},{rest}}}"),
        );
    };
    write(
        &path(".minio.sys/format.json"),
        r#"{"version":"1","format":"fs","fs":{"version":"2"}}"#,
    );
    write(&path(".minio.sys/config/config.json"), "{}");
    write(&path("lost+found/file"), "");
    for key in ["a-b", "a/b", "a/fs.json", "a0", "broken", "parts"] {
        write(&path(&format!("files/{key}")), key);
    }
    std::fs::create_dir(path("files/empty")).unwrap();
    symlink("a0", path("files/link")).unwrap();
    write(&path("files").join(OsStr::from_bytes(b"z\xff")), "");
    describe(
        "a/b",
        r#""meta":{"content-type":"text/x","etag":"e","expires":null,"X-Amz-Tagging":"a=1"}"#,
    );
    describe(
        "parts",
        r#""meta":{"etag":"e-2"},"parts":[{"number":1,"size":3},{"number":2,"size":2}]"#,
    );
    describe("broken", "\"meta");

    let deployment = open(&[path("")]).await.unwrap();
    assert_eq!(deployment.buckets().await.unwrap(), ["files"]);
    assert_eq!(
        deployment
            .read_system_file("config/config.json")
            .await
            .unwrap()
            .unwrap(),
        "{}"
    );
    let mut objects = walk(&deployment, "files", "", "").await;
    let (mut reported, mut sound) = (Vec::new(), Vec::new());
    for object in objects.drain(..) {
        if object.obstacle.is_some() || object.versions[0].obstacle.is_some() {
            reported.push(object);
            continue;
        }
        let data = read(&deployment, &object.versions[0], 1..99).await.unwrap();
        assert_eq!(
            data,
            if object.key == "empty/" {
                b""
            } else {
                &object.key.as_bytes()[1..]
            }
        );
        sound.push(object);
    }
    assert_eq!(
        keys(&sound),
        ["a-b", "a/b", "a/fs.json", "a0", "empty/", "parts"]
    );
    assert_eq!(keys(&reported), ["broken", "link", "z\u{fffd}"]);
    let described = newest(&deployment, "files", "a/b").await;
    assert_eq!(
        (&*described.etag, &*described.tags, described.headers.len()),
        ("e", "a=1", 1)
    );
    assert_eq!(newest(&deployment, "files", "a0").await.etag, "");
    assert_eq!(newest(&deployment, "files", "parts").await.parts.len(), 2);
    assert_eq!(
        keys(&walk(&deployment, "files", "a/", "a/b").await),
        ["a/fs.json"]
    );

    for object in &sound {
        deployment.remove("files", &object.key).await.unwrap();
    }
    assert_eq!(
        keys(&walk(&deployment, "files", "", "").await),
        keys(&reported)
    );
    assert!(!path(".minio.sys/buckets/files/a").exists());
}
