//! Unpacks a fixture, and compares a deployment with what MinIO served.

use std::collections::BTreeMap;
use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use futures_util::TryStreamExt;
use minio_drives::{
    Deployment, DriveFiles, Encryption, Error, LocalDrive, Object, Obstacle, Secrets, Version,
};
use percent_encoding::percent_decode_str;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use tempfile::TempDir;

const MASTER_KEY: &str = "fixture-key:AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=";

pub(crate) struct Fixture {
    home: TempDir,
    /// The versions that MinIO served, by bucket and key.
    pub(crate) expected: BTreeMap<String, BTreeMap<String, Vec<Value>>>,
}

impl Fixture {
    pub(crate) fn unpack(name: &str) -> Self {
        let home = TempDir::new().unwrap();
        let path = format!(
            "{}/tests/fixtures/{name}.tar.zst",
            env!("CARGO_MANIFEST_DIR")
        );
        let mut archive =
            tar::Archive::new(zstd::Decoder::new(fs::File::open(path).unwrap()).unwrap());
        archive.unpack(&home).unwrap();
        let expected = fs::read(home.path().join("expected.json")).unwrap();
        let expected = serde_json::from_slice(&expected).unwrap();
        Self { home, expected }
    }

    /// Returns the path of a drive, counted from 1.
    pub(crate) fn drive(&self, number: usize) -> PathBuf {
        self.home.path().join(format!("drives/{number:02}"))
    }

    pub(crate) fn drives(&self) -> Vec<PathBuf> {
        let drives = (1..).map(|number| self.drive(number));
        drives.take_while(|drive| drive.exists()).collect()
    }

    /// Returns a drive to its state before the last changes.
    pub(crate) fn make_stale(&self, number: usize) {
        fs::remove_dir_all(self.drive(number)).unwrap();
        let stale = self.home.path().join(format!("stale/{number:02}"));
        fs::rename(stale, self.drive(number)).unwrap();
    }

    pub(crate) fn wipe(&self, number: usize) {
        fs::remove_dir_all(self.drive(number)).unwrap();
        fs::create_dir(self.drive(number)).unwrap();
    }

    pub(crate) async fn open(&self) -> Deployment {
        open(&self.drives()).await.unwrap()
    }

    /// Asserts that walks and lookups find exactly what MinIO served, with the same data.
    pub(crate) async fn assert_complete(&self, deployment: &Deployment) {
        let buckets = deployment.buckets().await.unwrap();
        assert_eq!(buckets, Vec::from_iter(self.expected.keys().cloned()));
        for (bucket, expected) in &self.expected {
            let objects = walk(deployment, bucket, "", "").await;
            assert_eq!(keys(&objects), Vec::from_iter(expected.keys().cloned()));
            for Object {
                key,
                versions,
                obstacle,
            } in objects
            {
                assert_eq!(obstacle, None, "{key}");
                let mut found = Vec::new();
                for version in &versions {
                    found.push(describe(deployment, &key, version).await);
                }
                // Older releases store the checksum of a multipart upload, but do not serve it.
                if found[0]["parts"].as_u64() > Some(0) && expected[&key][0]["checksum"].is_null() {
                    found[0]["checksum"] = Value::Null;
                }
                assert_eq!(found, expected[&key], "{bucket}/{key}");
                let again = deployment.object(bucket, &key).await.unwrap().unwrap();
                assert_eq!(again.versions.len(), versions.len(), "{key}");
            }
        }
    }
}

pub(crate) fn local(paths: &[PathBuf]) -> Vec<Arc<dyn DriveFiles>> {
    paths
        .iter()
        .map(|path| Arc::new(LocalDrive::new(path)) as _)
        .collect()
}

pub(crate) async fn open(paths: &[PathBuf]) -> Result<Deployment, Error> {
    let kms_secret_key = Some(MASTER_KEY.to_owned());
    Deployment::open(local(paths), Secrets { kms_secret_key }).await
}

pub(crate) async fn walk(
    deployment: &Deployment,
    bucket: &str,
    prefix: &str,
    after: &str,
) -> Vec<Object> {
    let (mut walk, mut objects) = (deployment.walk(bucket, prefix, after), Vec::new());
    while let Some(object) = walk.next().await.unwrap() {
        objects.push(object);
    }
    objects
}

pub(crate) fn keys(objects: &[Object]) -> Vec<String> {
    objects.iter().map(|object| object.key.clone()).collect()
}

pub(crate) async fn newest(deployment: &Deployment, bucket: &str, key: &str) -> Version {
    let object = deployment.object(bucket, key).await.unwrap();
    object.unwrap().versions.remove(0)
}

pub(crate) async fn read(
    deployment: &Deployment,
    version: &Version,
    range: Range<u64>,
) -> Result<Vec<u8>, Error> {
    let pieces: Vec<Bytes> = deployment.read(version, range).try_collect().await?;
    Ok(pieces.concat())
}

/// Describes a version as `generate.py` does.
async fn describe(deployment: &Deployment, key: &str, version: &Version) -> Value {
    let (id, time) = (
        version.id.as_deref().unwrap_or("null"),
        version.modified_nanos / 1_000_000_000,
    );
    if version.delete_marker {
        return json!({"id": id, "time": time, "marker": true});
    }
    if version.obstacle == Some(Obstacle::CustomerKey) {
        return json!({"id": id, "time": time, "size": version.size, "encryption": "customer"});
    }
    let data = read(deployment, version, 0..u64::MAX).await;
    let data = data.unwrap_or_else(|error| panic!("{key}: {error}"));
    let headers = version
        .headers
        .iter()
        .map(|(name, value)| (name, str::from_utf8(value).unwrap()));
    let tags = version
        .tags
        .split('&')
        .filter_map(|tag| tag.split_once('='));
    let tags = tags.map(|(name, value)| {
        (
            name,
            percent_decode_str(value)
                .decode_utf8_lossy()
                .replace('+', " "),
        )
    });
    json!({
        "id": id,
        "time": time,
        "size": version.size,
        "etag": version.etag,
        "sha256": hex::encode(Sha256::digest(data)),
        "headers": BTreeMap::from_iter(headers),
        "tags": BTreeMap::from_iter(tags),
        "checksum": version.checksum.as_ref().map(|checksum| [checksum.algorithm, &checksum.value]),
        "encryption": version.encryption.as_ref().map(|encryption| match encryption {
            Encryption::S3 => "AES256",
            _ => "aws:kms",
        }),
        "parts": version.parts.len(),
    })
}

/// Returns the files below `dir`.
pub(crate) fn files(dir: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(dir)
        .unwrap()
        .map(|entry| entry.unwrap().path());
    paths
        .flat_map(|path| {
            if path.is_dir() {
                files(&path)
            } else {
                vec![path]
            }
        })
        .collect()
}

pub(crate) fn edit(path: &Path, change: impl FnOnce(&mut Vec<u8>)) {
    let mut bytes = fs::read(path).unwrap();
    change(&mut bytes);
    fs::write(path, bytes).unwrap();
}

pub(crate) fn write(path: &Path, bytes: impl AsRef<[u8]>) {
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, bytes).unwrap();
}
