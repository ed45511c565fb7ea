//! Reads the settings of a bucket.
//!
//! `.minio.sys/buckets/NAME/.metadata.bin` has a header and a MessagePack map, whose values are the
//! documents of the S3 API. Without that file, each document is a file in the same directory.

use std::collections::BTreeMap;
use std::sync::Arc;

use admin_types::buckets::BucketQuota;
use bucket_settings::{Documents, SettingKind};
use s3_types::{Element, ErrorCode, S3Error, Versioning};
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::Value;
use types::ObjectLockConfig;

use crate::error::{Error, Obstacle, UNKNOWN_FORMAT};
use crate::response::{Reply, ok};
use crate::source::Source;

/// The format and its version, as 16-bit numbers.
const HEADER: [u8; 4] = [1, 0, 1, 0];
/// How deep the values of the map may be nested.
const DEPTH_MAX: usize = 8;
/// Each setting that MinIO stores, its field, and the root element if it is XML.
#[rustfmt::skip]
const FIELDS: [(SettingKind, &str, &str); 9] = [
    (SettingKind::Encryption, "EncryptionConfigXML", "ServerSideEncryptionConfiguration"),
    (SettingKind::Lifecycle, "LifecycleConfigXML", "LifecycleConfiguration"),
    (SettingKind::Notification, "NotificationConfigXML", "NotificationConfiguration"),
    (SettingKind::ObjectLock, "ObjectLockConfigXML", "ObjectLockConfiguration"),
    (SettingKind::Policy, "PolicyConfigJSON", ""),
    (SettingKind::Quota, "QuotaConfigJSON", ""),
    (SettingKind::Replication, "ReplicationConfigXML", "ReplicationConfiguration"),
    (SettingKind::Tags, "TaggingConfigXML", "Tagging"),
    (SettingKind::Versioning, "VersioningConfigXML", "VersioningConfiguration"),
];
/// The fields that a pass does not copy. It reports the rules that use the replication targets.
const UNUSED_FIELDS: [&str; 4] = [
    "Name",
    "Created",
    "BucketTargetsConfigJSON",
    "BucketTargetsConfigMetaJSON",
];
/// The file with which old releases marked a bucket that has object lock.
const LOCK_FILE: &str = "object-lock-enabled.json";

#[derive(Deserialize)]
#[serde(untagged)]
enum Field<'a> {
    Flag(bool),
    Bytes(&'a [u8]),
    Nil(()),
    Other(IgnoredAny),
}

/// The settings of one bucket.
pub(crate) struct BucketSettings {
    documents: Documents,
    pub(crate) obstacle: Option<Obstacle>,
}

/// What has been read so far.
#[derive(Default)]
struct Stored {
    documents: Documents,
    has_lock: bool,
    /// Why something is missing.
    faults: Vec<String>,
}

impl Stored {
    fn add_metadata(&mut self, file: &[u8]) {
        let parse = || {
            let mut decoder = rmp_serde::Deserializer::from_read_ref(file.strip_prefix(&HEADER)?);
            decoder.set_max_depth(DEPTH_MAX);
            let fields = BTreeMap::<&str, Field<'_>>::deserialize(&mut decoder).ok();
            fields.filter(|fields| fields.contains_key("Name"))
        };
        let Some(fields) = parse() else {
            return self.faults.push(UNKNOWN_FORMAT.to_owned());
        };
        for (name, value) in fields {
            let known = FIELDS.iter().find(|(_, field, _)| *field == name);
            match (value, known) {
                (Field::Bytes([]) | Field::Flag(false) | Field::Nil(()), _) => {}
                (Field::Bytes(document), Some((kind, _, root))) => self.add(*kind, root, document),
                (Field::Flag(true), _) if name == "LockEnabled" => self.has_lock = true,
                _ if UNUSED_FIELDS.contains(&name) || name.ends_with("UpdatedAt") => {}
                _ => self.faults.push(format!("the field `{name}` is unknown")),
            }
        }
    }

    /// Checks only the syntax, without which a pass would take some documents for unset.
    fn add(&mut self, kind: SettingKind, root: &str, document: &[u8]) {
        let is_set = match kind {
            SettingKind::Policy => serde_json::from_slice::<Value>(document).ok().map(|_| true),
            // Old releases had another type, which deleted objects.
            SettingKind::Quota => serde_json::from_slice::<BucketQuota>(document)
                .ok()
                .filter(|quota| matches!(quota.kind.as_str(), "" | "hard"))
                .map(|_| true),
            // MinIO keeps the time at which the last lifecycle rule was removed.
            _ => Element::parse(document, root, usize::MAX).ok().map(|root| {
                let mut children = root.children.iter();
                kind != SettingKind::Lifecycle || children.any(|child| child.name == "Rule")
            }),
        };
        match (is_set, str::from_utf8(document)) {
            (Some(true), Ok(text)) => drop(self.documents.insert(kind, text.to_owned())),
            (Some(false), _) => {}
            _ => {
                let name = kind.row().name;
                self.faults
                    .push(format!("the setting `{name}` has an unknown format"));
            }
        }
    }

    fn enable_versioning(&mut self) {
        let enabled = || s3_types::versioning_configuration(Some(Versioning::Enabled));
        let entry = self.documents.entry(SettingKind::Versioning);
        entry.or_insert_with(enabled);
    }

    fn finish(mut self, bucket: &str) -> BucketSettings {
        if self.has_lock {
            let enabled = || s3_types::object_lock_configuration(ObjectLockConfig::default());
            let entry = self.documents.entry(SettingKind::ObjectLock);
            entry.or_insert_with(enabled);
            self.enable_versioning();
        }
        let obstacle = (!self.faults.is_empty()).then(|| {
            // What is missing may have restricted the policy.
            self.documents.remove(&SettingKind::Policy);
            let message = format!(
                "{}. If you accept that, the bucket is private and lacks what cannot be read",
                self.faults.join(". ")
            );
            Obstacle::new(format_args!("settings of bucket {bucket}"), message)
        });
        BucketSettings {
            documents: self.documents,
            obstacle,
        }
    }
}

impl Source {
    pub(crate) async fn get_setting(
        &self,
        bucket: &str,
        kind: SettingKind,
    ) -> Result<Reply, S3Error> {
        let settings = self.bucket_settings(bucket).await?;
        self.require_accepted(&settings.obstacle)?;
        let document = settings.documents.get(&kind).cloned();
        let absent = kind.row().absent.unwrap_or(ErrorCode::NotImplemented);
        Ok(ok(document
            .or_else(|| kind.empty_document())
            .ok_or(absent)?))
    }

    pub(crate) async fn bucket_settings(&self, bucket: &str) -> Result<Arc<BucketSettings>, Error> {
        if let Some(settings) = self.0.settings.lock().get(bucket) {
            return Ok(Arc::clone(settings));
        }
        let mut stored = Stored::default();
        let path = format!("buckets/{bucket}/.metadata.bin");
        match self.read_system_file(&path).await? {
            Ok(Some(file)) => stored.add_metadata(&file),
            Ok(None) => self.read_separate_files(bucket, &mut stored).await?,
            Err(cause) => stored.faults.push(cause),
        }
        if !stored.faults.is_empty() {
            self.infer_protection(bucket, &mut stored).await?;
        }
        let settings = Arc::new(stored.finish(bucket));
        let mut all = self.0.settings.lock();
        all.insert(bucket.to_owned(), Arc::clone(&settings));
        Ok(settings)
    }

    async fn read_separate_files(&self, bucket: &str, stored: &mut Stored) -> Result<(), Error> {
        for (kind, _, root) in FIELDS {
            let path = format!("buckets/{bucket}/{}", kind.row().file);
            match self.read_system_file(&path).await? {
                Ok(Some(document)) => stored.add(kind, root, &document),
                Ok(None) => {}
                Err(cause) => stored.faults.push(cause),
            }
        }
        let path = format!("buckets/{bucket}/{LOCK_FILE}");
        match self.read_system_file(&path).await? {
            Ok(file) => stored.has_lock = file.is_some(),
            Err(cause) => stored.faults.push(cause),
        }
        Ok(())
    }

    /// Enables versioning and object lock if the versions show that the bucket had them.
    async fn infer_protection(&self, bucket: &str, stored: &mut Stored) -> Result<(), Error> {
        let mut walk = self.0.deployment.walk(bucket, "", "");
        while !stored.has_lock
            && let Some(object) = walk.next().await?
        {
            for version in object.versions.iter().filter(|found| found.id.is_some()) {
                stored.enable_versioning();
                let mut names = version.headers.keys();
                stored.has_lock |= names.any(|name| name.starts_with("x-amz-object-lock-"));
            }
        }
        Ok(())
    }
}
