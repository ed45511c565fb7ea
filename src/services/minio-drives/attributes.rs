//! Turns the stored metadata of a version, in either layout, into what a client sees.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::checksum;
use crate::content::{Content, Storage, StoredPart};
use crate::encryption::{self, Context, DARE_VERSION, Key, base64};
use crate::error::Obstacle;
use crate::version::{Encryption, Part, Version};

const INTERNAL_PREFIX: &str = "x-minio-internal-";
/// Starts of internal names that affect neither the data nor its description. Drives may differ in
/// them.
const BOOKKEEPING: [&str; 15] = [
    "actual-object-size",
    "archive-",
    "data-mov",
    "data-shard-fix",
    "disk-mtime",
    "erasure-upgraded",
    "healing",
    "inline-data",
    "objectlock-legalhold-timestamp",
    "objectlock-retention-timestamp",
    "replica-",
    "replication-",
    "tagging-timestamp",
    "tier-",
    "transitioned-",
];
const HEADERS: [&str; 9] = [
    "cache-control",
    "content-disposition",
    "content-encoding",
    "content-language",
    "content-type",
    "expires",
    "x-amz-replication-status",
    "x-amz-storage-class",
    "x-amz-website-redirect-location",
];
const SEAL_ALGORITHM: &[u8] = b"DAREv2-HMAC-SHA256";
/// Limit on the size of a version, in bytes. It keeps all offsets far from overflowing.
pub(crate) const SIZE_MAX: u64 = 1 << 50;

/// Where a version is stored, and the key that may decrypt it.
#[derive(Clone, Copy)]
pub(crate) struct Subject<'a> {
    pub(crate) bucket: &'a str,
    pub(crate) key: &'a str,
    pub(crate) master_key: Option<&'a Key>,
}

/// The metadata of a version by lower-case name, without bookkeeping.
#[derive(Default, PartialEq)]
pub(crate) struct Attributes<'a> {
    /// Without the prefix of the names.
    internal: BTreeMap<String, &'a [u8]>,
    public: BTreeMap<String, &'a [u8]>,
}

impl<'a> Attributes<'a> {
    pub(crate) fn new(fields: impl Iterator<Item = (&'a [u8], &'a [u8])>) -> Self {
        let mut attributes = Self::default();
        for (name, value) in fields {
            let name = String::from_utf8_lossy(name).to_ascii_lowercase();
            match name.strip_prefix(INTERNAL_PREFIX) {
                Some(name) if BOOKKEEPING.iter().any(|start| name.starts_with(start)) => None,
                Some(name) => attributes.internal.insert(name.to_owned(), value),
                None => attributes.public.insert(name, value),
            };
        }
        attributes
    }

    /// Returns whether two drives describe a version alike, apart from the progress of replication.
    pub(crate) fn agrees_with(&self, other: &Self) -> bool {
        let matters = |(name, _): &(&String, &&[u8])| *name != "x-amz-replication-status";
        let public = self.public.iter().filter(matters);
        self.internal == other.internal && public.eq(other.public.iter().filter(matters))
    }

    /// Returns whether the version was deleted, and remains only until a tier or a replication
    /// target has deleted it too.
    pub(crate) fn is_deleted(&self) -> bool {
        let is_purged = self
            .internal
            .get("purgestatus")
            .is_some_and(|status| !status.is_empty());
        is_purged || self.internal.contains_key("free-version")
    }

    /// Returns whether the parts are stored with other sizes than the client sent.
    pub(crate) fn is_transformed(&self) -> bool {
        self.internal.contains_key("compression")
            || self.internal.contains_key("server-side-encryption-iv")
    }

    /// Fills in `version`, with an obstacle if it cannot be read. A part's size is zero if unknown.
    pub(crate) fn describe(
        mut self,
        subject: Subject<'_>,
        parts: Vec<StoredPart>,
        storage: Storage,
        version: &mut Version,
    ) {
        let is_compressed = self.internal.contains_key("compression");
        let mut content = Content {
            storage,
            parts,
            is_compressed,
        };
        // Every step runs, so that an unreadable version is described as far as possible.
        let tier = self.read_tier();
        self.read_headers(version);
        let key = self.read_key(subject, version);
        let sizes = self.read_sizes(&mut content, version);
        let rest = key.and_then(|key| self.read_sealed(key, &mut content, version));
        let unknown = self.internal.keys().next();
        let unknown = unknown.map(|name| format!("the metadata {INTERNAL_PREFIX}{name}"));
        let obstacle = tier.and(rest).and(sizes).err();
        version.obstacle = obstacle.or(unknown.as_deref().map(Obstacle::unsupported));
        version.content = Some(Arc::new(content));
    }

    fn take(&mut self, name: &str) -> Option<&'a [u8]> {
        self.internal.remove(name)
    }

    fn take_sse(&mut self, name: &str) -> Option<&'a [u8]> {
        self.take(&format!("server-side-encryption-{name}"))
    }

    fn read_tier(&mut self) -> Result<(), Obstacle> {
        self.take("purgestatus");
        let tier = self.take("transition-tier").unwrap_or_default();
        if self.take("transition-status") != Some(b"complete") {
            return Ok(());
        }
        // A restored version has its data on the drives again, and the tier as its storage class.
        self.public.remove("x-amz-storage-class");
        match self.public.get("x-amz-restore") {
            Some(restore) if restore.starts_with(br#"ongoing-request="false""#) => Ok(()),
            _ => Err(Obstacle::Tiered(text(tier))),
        }
    }

    fn read_headers(&mut self, version: &mut Version) {
        for (name, value) in std::mem::take(&mut self.public) {
            let is_known =
                HEADERS.contains(&name.as_str()) || name.starts_with("x-amz-object-lock-");
            match name.as_str() {
                "etag" | "md5sum" => version.etag = text(value),
                "x-amz-tagging" => version.tags = text(value),
                // A removed retention is stored as empty values.
                _ if name.starts_with("x-amz-meta-") || (is_known && !value.is_empty()) => {
                    version.headers.insert(name, value.to_vec());
                }
                _ => {}
            }
        }
    }

    /// Returns the key of an encrypted version.
    fn read_key(
        &mut self,
        subject: Subject<'_>,
        version: &mut Version,
    ) -> Result<Option<Key>, Obstacle> {
        // A copy keeps the context of its source, even if it does not use SSE-KMS itself.
        let mut context = self.take_sse("context");
        let Some(iv) = self.take_sse("iv") else {
            return Ok(None);
        };
        let key_id = text(self.take_sse("s3-kms-key-id").unwrap_or_default());
        let (domain, sealed): (&[u8], _) = if let Some(sealed) = self.take_sse("kms-sealed-key") {
            let (key_id, context) = (key_id.clone(), context.map(text));
            version.encryption = Some(Encryption::Kms { key_id, context });
            (b"SSE-KMS", sealed)
        } else if let Some(sealed) = self.take_sse("s3-sealed-key") {
            version.encryption = Some(Encryption::S3);
            context = None;
            (b"SSE-S3", sealed)
        } else {
            version.encryption = Some(Encryption::Customer);
            return Err(Obstacle::CustomerKey);
        };
        if self.take_sse("seal-algorithm") != Some(SEAL_ALGORITHM) {
            return Err(Obstacle::unsupported("an unknown kind of encryption"));
        }
        let wrapped = self.take_sse("s3-kms-sealed-key");
        let path = format!("{}/{}", subject.bucket, subject.key.trim_end_matches('/'));
        let unseal = || {
            let mut context: Context = match context {
                Some(context) => serde_json::from_slice(&base64(context)?).ok()?,
                None => Context::new(),
            };
            context
                .entry(subject.bucket.to_owned())
                .or_insert_with(|| path.clone());
            let data_key = subject
                .master_key?
                .unwrap_key(&base64(wrapped?)?, &context)?;
            let key = data_key.derive(&[&base64(iv)?, domain, SEAL_ALGORITHM, path.as_bytes()]);
            Key::new(key.open_value(&base64(sealed)?)?)
        };
        unseal().map(Some).ok_or(Obstacle::MasterKey(key_id))
    }

    fn read_sizes(&mut self, content: &mut Content, version: &mut Version) -> Result<(), Obstacle> {
        let invalid = || Obstacle::unsupported("inconsistent sizes");
        let total = self
            .take("actual-size")
            .and_then(|size| text(size).parse::<u64>().ok());
        let is_single = content.parts.len() == 1;
        let (mut size, mut stored_size) = (0_u64, 0_u64);
        for part in &mut content.parts {
            part.size = match (content.is_compressed, &version.encryption) {
                (true, _) if is_single => total.unwrap_or(part.size),
                (true, _) => part.size,
                (false, Some(_)) => encryption::plain_len(part.stored_size).ok_or_else(invalid)?,
                (false, None) => part.stored_size,
            };
            size = size.saturating_add(part.size);
            stored_size = stored_size.saturating_add(part.stored_size);
        }
        if size.max(stored_size) > SIZE_MAX || (content.is_compressed && total != Some(size)) {
            return Err(invalid());
        }
        version.size = size;
        if version.etag.contains('-') || content.parts.len() > 1 {
            let part = |part: &StoredPart| Part {
                number: part.number,
                size: part.size,
                checksum: None,
            };
            version.parts = content.parts.iter().map(part).collect();
        }
        match self.take("compression") {
            None | Some(b"klauspost/compress/s2" | b"golang/snappy/LZ77") => Ok(()),
            Some(_) => Err(Obstacle::unsupported("an unknown kind of compression")),
        }
    }

    /// Reads what is encrypted if the version is: its ETag, checksums and indexes.
    fn read_sealed(
        &mut self,
        key: Option<Key>,
        content: &mut Content,
        version: &mut Version,
    ) -> Result<(), Obstacle> {
        let open = |label: &str, value: &[u8]| match &key {
            Some(key) => key.derive(&[label.as_bytes()]).open_value(value),
            None => Some(value.to_vec()),
        };
        let has_part_keys = self.take("encrypted-multipart").is_some();
        for part in &mut content.parts {
            // An index only saves time.
            part.index = open("compression-index", &part.index).unwrap_or_default();
            part.key = match &key {
                Some(key) if has_part_keys => Some(key.derive(&[&part.number.to_le_bytes()])),
                key => key.clone(),
            };
        }
        if key.is_some()
            && let Ok(sealed) = hex::decode(&version.etag)
            && sealed.len() > 16
        {
            let etag = match version.encryption {
                Some(Encryption::S3) => open("SSE-etag", &sealed),
                _ => sealed.last_chunk::<16>().map(Vec::from),
            };
            let etag = etag.ok_or_else(|| Obstacle::unsupported("an unknown kind of ETag"))?;
            version.etag = hex::encode(etag);
        }
        // A copy keeps its source's checksum even if that is sealed otherwise. MinIO then has none.
        let stored = self
            .take("crc")
            .and_then(|stored| open("object-checksum", stored));
        if let Some(stored) = stored.filter(|stored| !matches!(stored[..], [] | [DARE_VERSION, ..]))
        {
            let decoded = checksum::decode(&stored);
            let (checksum, parts) =
                decoded.ok_or_else(|| Obstacle::unsupported("an unknown kind of checksum"))?;
            // A copy of a multipart upload has no parts.
            version.checksum =
                Some(checksum).filter(|checksum| !checksum.composite || !version.parts.is_empty());
            if parts.len() == version.parts.len() {
                for (part, checksum) in version.parts.iter_mut().zip(parts) {
                    part.checksum = Some(checksum);
                }
            }
        }
        Ok(())
    }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}
