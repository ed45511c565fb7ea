//! Compares a source with the responses of the MinIO that wrote its drive (`fixtures/generate.py`).

#![allow(clippy::unwrap_used)]

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::Cursor;
use std::path::PathBuf;
use std::sync::Arc;

use admin_types::routes::{ExportIam, GetQuota};
use auth::{SecretKey, Statements, deny_all_policy, normalize_policy};
use futures_util::TryStreamExt;
use http::{HeaderMap, Method};
use minio_drives::{Deployment, DriveFiles, LocalDrive, Secrets};
use minio_source::{Obstacle, Options, Source, Survey};
use s3_client::{ApiRequest, Error, ListKind, ListQuery, ListedVersion, S3Client, VersionLister};
use s3_types::Element;
use serde_json::{Value, json};
use tempfile::TempDir;

const OLDEST: &[u8] = include_bytes!("fixtures/2023.08.tar.zst");
const NEWEST: &[u8] = include_bytes!("fixtures/2025.01.tar.zst");

struct Fixture {
    home: TempDir,
    expected: Value,
    options: Options,
}

impl Fixture {
    fn new(archive: &[u8]) -> Self {
        let home = TempDir::new().unwrap();
        let mut archive = tar::Archive::new(zstd::Decoder::new(archive).unwrap());
        archive.unpack(&home).unwrap();
        let expected = fs::read(home.path().join("expected.json")).unwrap();
        Self {
            home,
            expected: serde_json::from_slice(&expected).unwrap(),
            options: Options::new("client-suite", SecretKey::new("client-suite-secret")),
        }
    }

    fn path(&self, path: &str) -> PathBuf {
        self.home.path().join("drive").join(path)
    }

    /// Makes an object unreadable.
    fn damage(&self, path: &str) {
        let file = self.path(path).join("xl.meta");
        let content = fs::read(&file).unwrap();
        fs::write(file, &content[..content.len() / 4]).unwrap();
    }

    /// Gives a file in `.minio.sys` readable content of the wrong kind.
    fn confuse(&self, path: &str) {
        let other = self.path(".minio.sys/config/iam/format.json/xl.meta");
        let directory = self.path(".minio.sys").join(path);
        fs::create_dir_all(&directory).unwrap();
        fs::copy(other, directory.join("xl.meta")).unwrap();
    }

    fn accept_all(&mut self) {
        self.options.accepts = Arc::new(|_, _| true);
    }

    async fn source(&self) -> Source {
        let drive: Arc<dyn DriveFiles> = Arc::new(LocalDrive::new(self.path("")));
        let deployment = Deployment::open(vec![drive], Secrets::default()).await;
        Source::new(deployment.unwrap(), self.options.clone())
    }

    async fn client(&self) -> Arc<S3Client> {
        Arc::new(self.source().await.client().unwrap())
    }

    async fn survey(&self) -> (Survey, Vec<Obstacle>) {
        let mut obstacles = Vec::new();
        let source = self.source().await;
        let survey = source.survey(|found| obstacles.push(found), drop).await;
        (survey.unwrap(), obstacles)
    }

    async fn subjects(&self) -> Vec<String> {
        let obstacles = self.survey().await.1;
        obstacles.into_iter().map(|found| found.subject).collect()
    }

    /// Returns the files of the export by name, such as `users`.
    async fn export_iam(&self) -> Result<Value, Error> {
        let client = self.client().await;
        let archive = client.call(ExportIam).await?;
        let mut archive = zip::ZipArchive::new(Cursor::new(archive)).unwrap();
        let mut files = json!({});
        for index in 0..archive.len() {
            let file = archive.by_index(index).unwrap();
            let name = file.name().unwrap().replace("iam-assets/", "");
            files[name.trim_end_matches(".json")] = serde_json::from_reader(file).unwrap();
        }
        Ok(files)
    }
}

async fn setting(client: &S3Client, bucket: &str, name: &str) -> Result<Option<String>, Error> {
    let response = if name == "quota" {
        let request = GetQuota {
            bucket: bucket.to_owned(),
            with_usage: false,
        };
        client.call(request).response().await
    } else {
        client
            .send(&ApiRequest::new(Method::GET, bucket, "").query(name, ""))
            .await
    };
    match response {
        Err(error) if error.is_not_found() => Ok(None),
        response => Ok(Some(String::from_utf8(response?.body.into()).unwrap())),
    }
}

/// MinIO returns tags in random order, and omits a time that Sarsen ignores.
fn describe(element: &Element) -> String {
    let children = element.children.iter();
    let children = children.filter(|child| child.name != "ExpiryUpdatedAt");
    let children = BTreeSet::from_iter(children.map(describe));
    format!(
        "{} {:?} {children:?}",
        element.name,
        element.raw_text().ok()
    )
}

/// Returns a form of a document that does not depend on its spelling.
fn canonical(name: &str, document: &str) -> String {
    if let Ok(mut json) = serde_json::from_str::<Value>(document) {
        normalize_policy(&mut json);
        let value = if name == "quota" {
            &json["quota"]
        } else {
            &json
        };
        return value.to_string();
    }
    let text = document.trim_start_matches(s3_types::Document::DECLARATION);
    let root = text[1..].split([' ', '>']).next().unwrap();
    let root = Element::parse(text.as_bytes(), root, usize::MAX).unwrap();
    describe(&root)
}

async fn list(client: &Arc<S3Client>, bucket: &str) -> Result<Vec<ListedVersion>, Error> {
    let lister = VersionLister::new(Arc::clone(client), bucket, "");
    let mut lister = lister.with_metadata().with_page_len(2);
    let mut versions = Vec::new();
    while let Some(version) = lister.next().await? {
        versions.push(version);
    }
    Ok(versions)
}

async fn read(client: &S3Client, bucket: &str, version: &ListedVersion) -> Result<Vec<u8>, Error> {
    let (_, data) = client
        .key(bucket, &version.key)
        .download(&version.id)
        .await?;
    let chunks: Vec<_> = data.try_collect().await.map_err(Error::Source)?;
    Ok(chunks.concat())
}

#[tokio::test]
async fn buckets_have_the_settings_and_versions_that_minio_reports() {
    for fixture in [OLDEST, NEWEST].map(Fixture::new) {
        let client = fixture.client().await;
        let expected: BTreeMap<String, BTreeMap<String, Option<String>>> =
            serde_json::from_value(fixture.expected["buckets"].clone()).unwrap();
        let buckets = client.list_buckets().await.unwrap();
        assert!(buckets.iter().map(|(name, _)| name).eq(expected.keys()));
        for (bucket, mut documents) in expected {
            let page = documents.remove("versions").flatten().unwrap();
            let page = ListQuery::new(ListKind::Versions, "").parse_page(page.as_bytes());
            let versions = page.unwrap().entries.into_iter().map(|entry| entry.version);
            let listed = list(&client, &bucket).await.unwrap();
            assert_eq!(listed, Vec::from_iter(versions));
            for (name, document) in documents {
                let found = setting(&client, &bucket, &name).await.unwrap();
                let [found, document] =
                    [found, document].map(|text| text.map(|text| canonical(&name, &text)));
                assert_eq!(found, document, "{name} of {bucket}");
            }
        }
        let (survey, obstacles) = fixture.survey().await;
        assert_eq!((survey.buckets, survey.versions), (5, 9));
        assert_eq!((survey.bytes, obstacles), (300_037, Vec::new()));
    }
}

#[tokio::test]
async fn identities_are_those_that_minio_exports() {
    let account = "parent accessKey secretKey sessionPolicy status";
    let files = [
        ("policies", "Version Statement"),
        ("users", "secretKey status"),
        ("groups", "status members"),
        ("svcaccts", account),
        ("user_mappings", "policy"),
        ("group_mappings", "policy"),
        ("stsuser_mappings", "policy"),
    ];
    for fixture in [OLDEST, NEWEST].map(Fixture::new) {
        let export = fixture.export_iam().await.unwrap();
        for (file, fields) in files {
            let select = |entries: &Value| {
                let mut entries = entries.clone();
                normalize_policy(&mut entries);
                let mut entries = entries.as_object().unwrap().clone();
                for entry in entries.values_mut() {
                    *entry = fields.split(' ').map(|name| entry[name].clone()).collect();
                }
                entries
            };
            let mut expected = select(&fixture.expected["iam"][format!("iam-assets/{file}.json")]);
            expected.remove("expired");
            assert_eq!(select(&export[file]), expected, "{file}");
        }
        // The export of the oldest release lacks these.
        let expiration = |name: &str| &export["svcaccts"][name]["expiration"];
        assert_eq!(expiration("expiring"), "2126-01-01T00:00:00.000Z");
        assert!(expiration("embedded").is_null());
        let labels = ["name", "description"].map(|field| &export["svcaccts"]["of-root"][field]);
        assert_eq!(labels, ["nightly", "backups"]);
    }
}

#[tokio::test]
async fn server_settings_import_like_the_export_of_minio() {
    for mut fixture in [OLDEST, NEWEST].map(Fixture::new) {
        let import = |text: &str| settings::Settings::import(text).unwrap().to_string();
        let found = import(&fixture.source().await.server_settings().await.unwrap());
        assert_eq!(found, import(fixture.expected["config"].as_str().unwrap()));
        assert!(found.contains("requests_max=77") && found.contains("\"Bearer a\""));

        fixture.confuse("config/config.json");
        assert_eq!(fixture.subjects().await, ["server settings"]);
        assert!(fixture.source().await.server_settings().await.is_err());
        fixture.accept_all();
        assert_eq!(fixture.source().await.server_settings().await.unwrap(), "");
    }
}

/// Checks that the loss of a file is an obstacle, and returns the export once that is accepted.
async fn export_without(path: &str) -> Value {
    let mut exports = Vec::new();
    for is_damaged in [true, false] {
        let mut fixture = Fixture::new(NEWEST);
        if is_damaged {
            fixture.damage(&format!(".minio.sys/config/iam/{path}"));
        } else {
            fixture.confuse(&format!("config/iam/{path}"));
        }
        assert_eq!(fixture.subjects().await, [format!("identity file {path}")]);
        let error = fixture.export_iam().await.unwrap_err();
        assert!(error.to_string().contains(path) && error.status() == Some(403));
        fixture.accept_all();
        exports.push(fixture.export_iam().await.unwrap());
    }
    assert_eq!(exports[0], exports[1]);
    exports.remove(0)
}

#[tokio::test]
async fn lost_identity_file_is_an_obstacle_and_then_grants_nothing() {
    let deny_all: Value = serde_json::from_str(&deny_all_policy()).unwrap();
    for name in ["deny", "writeonly"] {
        let export = export_without(&format!("policies/{name}/policy.json")).await;
        assert_eq!(export["policies"][name], deny_all);
    }
    for (path, file, name) in [
        ("users/alice", "user_mappings", "alice"),
        ("groups/restricted", "group_mappings", "restricted"),
    ] {
        let export = export_without(&format!("policydb/{path}.json")).await;
        let policy = export[file][name]["policy"].as_str().unwrap();
        assert_eq!(export["policies"][policy], deny_all);
    }
    let export = export_without("users/alice/identity.json").await;
    assert!(export["users"]["alice"].is_null());
    let export = export_without("service-accounts/embedded/identity.json").await;
    assert!(export["svcaccts"]["embedded"].is_null());

    let export = export_without("groups/idle/members.json").await;
    assert_eq!(export["groups"].as_object().unwrap().len(), 1);
    let export = export_without("groups/restricted/members.json").await;
    let members = &export["groups"]["lost-groups"]["members"];
    assert_eq!(*members, json!(["alice", "carol", "team/bob"]));
    let policy = export["group_mappings"]["lost-groups"]["policy"].as_str();
    let [found, deny] =
        [policy.unwrap(), "deny"].map(|name| Statements::of(&export["policies"][name].to_string()));
    assert!(found.is_within(&deny) && deny.is_within(&found));
}

#[tokio::test]
async fn unknown_file_and_account_that_minio_would_reject_are_obstacles() {
    let mut fixture = Fixture::new(NEWEST);
    fixture.confuse("config/iam/limits/alice.json");
    fixture.options.root_password = SecretKey::new("another password");
    let paths = [
        "identity file limits/alice.json",
        "identity file service-accounts/signed-by-root/identity.json",
    ];
    assert_eq!(fixture.subjects().await, paths);
}

#[tokio::test]
async fn unreadable_entry_that_may_hide_a_denial_detaches_all_policies() {
    let mut fixture = Fixture::new(NEWEST);
    fixture.confuse("config/iam/policydb/other");
    fixture.damage(".minio.sys/config/iam/policydb/other");
    assert_eq!(fixture.subjects().await, ["identity file policydb/other"]);
    fixture.accept_all();
    let export = fixture.export_iam().await.unwrap();
    assert!(export["users"]["alice"].is_object() && export["user_mappings"].is_null());
}

#[tokio::test]
async fn bucket_with_lost_settings_is_an_obstacle_and_then_private_and_locked() {
    let mut fixture = Fixture::new(NEWEST);
    fixture.damage(".minio.sys/buckets/locked/.metadata.bin");
    fixture.confuse("buckets/plain/.metadata.bin");
    fixture.damage(".minio.sys/buckets/legacy/tagging.xml");
    let buckets = ["legacy", "locked", "plain"];
    let subjects = buckets.map(|name| format!("settings of bucket {name}"));
    assert_eq!(fixture.subjects().await, subjects);
    let refusing = fixture.client().await;
    fixture.accept_all();
    let client = fixture.client().await;
    for bucket in buckets {
        let error = setting(&refusing, bucket, "policy").await.unwrap_err();
        assert_eq!(error.status(), Some(403));
        assert_eq!(setting(&client, bucket, "policy").await.unwrap(), None);
        let lock = setting(&client, bucket, "object-lock").await.unwrap();
        let versioning = setting(&client, bucket, "versioning").await.unwrap();
        let protection = [lock.is_some(), versioning.unwrap().contains("Enabled")];
        assert_eq!(protection, [bucket != "plain"; 2], "{bucket}");
    }
}

#[tokio::test]
async fn undecided_key_fails_the_listing_until_accepted_and_is_never_absent() {
    let mut fixture = Fixture::new(NEWEST);
    fixture.damage("history/a");
    assert_eq!(fixture.subjects().await, ["history/a"]);
    let error = list(&fixture.client().await, "history").await.unwrap_err();
    assert!(error.to_string().contains("history/a"), "{error}");
    fixture.options.accepts = Arc::new(|subject, id| (subject, id) == ("history/a", None));
    let client = fixture.client().await;
    assert_eq!(list(&client, "history").await.unwrap().len(), 5);
    for (key, id, status) in [("a", None, 403), ("a", Some("null"), 403), ("b", None, 404)] {
        let error = client.key("history", key).describe(id).await.unwrap_err();
        assert_eq!(error.status(), Some(status));
    }
}

#[tokio::test]
async fn version_with_damaged_data_is_left_out_once_found_and_accepted() {
    let mut fixture = Fixture::new(NEWEST);
    let entries = fs::read_dir(fixture.path("plain/large")).unwrap();
    let mut paths = entries.map(|entry| entry.unwrap().path().join("part.1"));
    let part = paths.find(|path| path.exists()).unwrap();
    let mut data = fs::read(&part).unwrap();
    data[1000] ^= 1;
    fs::write(part, data).unwrap();
    for is_accepted in [false, true] {
        fixture.options.accepts = Arc::new(move |_, _| is_accepted);
        let client = fixture.client().await;
        let version = list(&client, "plain").await.unwrap().remove(0);
        assert!(read(&client, "plain", &version).await.is_err());
        let retry = read(&client, "plain", &version).await.unwrap_err();
        assert_eq!(retry.status(), Some(403));
        let listed = list(&client, "plain").await.unwrap();
        assert_eq!(listed.is_empty(), is_accepted);
    }
}

#[tokio::test]
async fn listing_continues_within_a_key_on_another_source() {
    let fixture = Fixture::new(NEWEST);
    let all = list(&fixture.client().await, "history").await.unwrap();
    for (index, marker) in all.iter().enumerate() {
        let query = ListQuery::new(ListKind::Versions, "").start_after(&marker.key, &marker.id);
        let page = fixture.client().await.list_page("history", &query).await;
        let ids = page
            .unwrap()
            .entries
            .into_iter()
            .map(|entry| entry.version.id);
        assert!(ids.eq(all[index + 1..].iter().map(|version| version.id.clone())));
    }
}

#[tokio::test]
async fn only_a_move_removes_files_and_only_with_the_last_version() {
    let mut fixture = Fixture::new(NEWEST);
    let read_only = fixture.client().await;
    fixture.options.moves = true;
    let client = fixture.client().await;
    let all = list(&client, "history").await.unwrap();
    let delete = async |client: &S3Client, index: usize| {
        let key = client.key("history", "a");
        key.delete_object(Some(&all[index].id), &HeaderMap::new())
            .await
    };
    assert_eq!(delete(&read_only, 1).await.unwrap_err().status(), Some(403));
    for _ in 0..2 {
        delete(&client, 1).await.unwrap();
    }
    assert_eq!(list(&client, "history").await.unwrap().len(), all.len() - 1);
    let restarted = fixture.client().await;
    assert_eq!(
        read(&restarted, "history", &all[1]).await.unwrap(),
        b"first"
    );
    assert_eq!(read(&client, "history", &all[0]).await.unwrap(), b"second");
    delete(&client, 0).await.unwrap();
    assert!(!fixture.path("history/a").exists());
    assert_eq!(list(&client, "history").await.unwrap(), all[2..]);
}
