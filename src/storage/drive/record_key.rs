//! Record keys, which identify an object, a multipart upload or a part, and their sort order.

use types::{BucketId, NamespaceId, ObjectKey, SequenceNumber};

/// The kind of a record key. Each kind has its own index range within a bucket.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum KeySpace {
    /// Objects.
    Objects,
    /// Multipart uploads in progress.
    Uploads,
    /// Parts of uploads.
    Parts,
}

impl KeySpace {
    /// Returns the byte that follows the bucket ID in an encoded key.
    pub fn code(self) -> u8 {
        match self {
            Self::Objects => 1,
            Self::Uploads => 2,
            Self::Parts => 3,
        }
    }
}

/// The key under which the version records of an object, upload or part are stored.
///
/// ```text
/// namespace (1) ‖ bucket ID (7) ‖ space (1) ‖ key ‖ 0x00 [‖ upload (16) [‖ part (2)]]
/// ```
///
/// Integers are big endian. The namespace is 0 until [`crate::Qualify`] sets it.
///
/// Object keys contain no NUL, so no record key is a prefix of another. The index key of a record
/// appends `!created_seq` and `!seq` (16 bytes each), so the newest record sorts first.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RecordKey(Box<[u8]>);

impl RecordKey {
    /// Length in bytes of the namespace, bucket ID and key space that precede the object key.
    pub const PREFIX_LEN: usize = 9;
    /// Length in bytes of the two sequence numbers that end a record's index key.
    pub const SEQ_SUFFIX_LEN: usize = 32;

    /// Returns the record key of an object.
    pub fn object(bucket: BucketId, key: &ObjectKey) -> Self {
        Self::build(bucket, KeySpace::Objects, key, &[])
    }

    /// Returns the record key of an upload. `upload` is the sequence number at which it was
    /// created.
    pub fn upload(bucket: BucketId, key: &ObjectKey, upload: SequenceNumber) -> Self {
        Self::build(bucket, KeySpace::Uploads, key, &upload.to_bytes())
    }

    /// Returns the record key of one part of an upload.
    pub fn part(bucket: BucketId, key: &ObjectKey, upload: SequenceNumber, part: u16) -> Self {
        let mut suffix = [0; 18];
        suffix[..16].copy_from_slice(&upload.to_bytes());
        suffix[16..].copy_from_slice(&part.to_be_bytes());
        Self::build(bucket, KeySpace::Parts, key, &suffix)
    }

    /// Returns the scan prefix for all parts of an upload.
    pub fn upload_parts_prefix(
        bucket: BucketId,
        key: &ObjectKey,
        upload: SequenceNumber,
    ) -> Vec<u8> {
        Self::build(bucket, KeySpace::Parts, key, &upload.to_bytes())
            .0
            .into()
    }

    /// Returns the scan prefix for the keys in `space` whose object key starts with `prefix`.
    pub fn prefix(bucket: BucketId, space: KeySpace, prefix: &str) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(Self::PREFIX_LEN + prefix.len() + 1);
        bytes.extend_from_slice(&bucket.as_u64().to_be_bytes());
        bytes.push(space.code());
        bytes.extend_from_slice(prefix.as_bytes());
        bytes
    }

    /// Parses an encoded record key. Returns `None` if it is malformed.
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let encoded = bytes.get(Self::PREFIX_LEN..)?;
        let suffix_len = match bytes.get(Self::PREFIX_LEN - 1)? {
            1 => 0,
            2 => 16,
            3 => 18,
            _ => return None,
        };
        let key_end = encoded.len().checked_sub(suffix_len + 1)?;
        let key = encoded.get(..key_end)?;
        (encoded.get(key_end) == Some(&0) && !key.is_empty() && !key.contains(&0))
            .then(|| Self(bytes.into()))
    }

    fn build(bucket: BucketId, space: KeySpace, key: &ObjectKey, suffix: &[u8]) -> Self {
        let mut bytes = Self::prefix(bucket, space, key.as_str());
        bytes.push(0);
        bytes.extend_from_slice(suffix);
        Self(bytes.into())
    }

    /// Returns the encoded key, which defines the sort order.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Returns the same key in `namespace`, which must be less than [`types::NamespaceId::COUNT`].
    pub fn in_namespace(&self, namespace: NamespaceId) -> Self {
        let mut bytes = self.0.clone();
        if let Some(first) = bytes.first_mut() {
            *first = namespace.as_u16().to_le_bytes()[0];
        }
        Self(bytes)
    }

    /// Returns the namespace.
    pub fn namespace(&self) -> NamespaceId {
        NamespaceId::new(self.0.first().map_or(0, |first| (*first).into()))
    }

    /// Returns the bucket ID, which is the same in all namespaces.
    pub fn bucket(&self) -> BucketId {
        let mut id = self.0.first_chunk().copied().unwrap_or([0; 8]);
        id[0] = 0;
        BucketId::from_u64(u64::from_be_bytes(id))
    }

    /// Returns the object key.
    pub fn key(&self) -> &[u8] {
        let encoded = self.0.get(Self::PREFIX_LEN..).unwrap_or_default();
        encoded.split(|byte| *byte == 0).next().unwrap_or_default()
    }

    /// Returns the key space.
    pub fn space(&self) -> KeySpace {
        match self.0.get(Self::PREFIX_LEN - 1) {
            Some(2) => KeySpace::Uploads,
            Some(3) => KeySpace::Parts,
            _ => KeySpace::Objects,
        }
    }

    /// Returns the key of the upload that this part belongs to, or `None` if this is not a part.
    pub fn upload_of_part(&self) -> Option<Self> {
        let encoded = self.0.get(..self.0.len().checked_sub(2)?)?;
        (self.space() == KeySpace::Parts)
            .then(|| Self(with_key_space(encoded, KeySpace::Uploads).into()))
    }

    /// Returns the ID of this upload, or of the upload of this part. Returns `None` for an object.
    pub fn upload_id(&self) -> Option<SequenceNumber> {
        let suffix = self.0.get(Self::PREFIX_LEN + self.key().len() + 1..)?;
        Some(SequenceNumber::from_bytes(*suffix.first_chunk()?))
    }

    /// Returns the key of the object that this upload or part is for, or `None` if this is an
    /// object.
    pub fn object_of_upload(&self) -> Option<Self> {
        let encoded = self.0.get(..=Self::PREFIX_LEN + self.key().len())?;
        (self.space() != KeySpace::Objects)
            .then(|| Self(with_key_space(encoded, KeySpace::Objects).into()))
    }

    /// Returns the scan prefix for the parts of all uploads of this object, or `None` if this is
    /// not an object.
    pub fn object_parts_prefix(&self) -> Option<Vec<u8>> {
        (self.space() == KeySpace::Objects).then(|| with_key_space(&self.0, KeySpace::Parts))
    }

    /// Returns the scan prefix for the parts of this upload.
    pub fn parts_prefix_of_upload(&self) -> Vec<u8> {
        with_key_space(&self.0, KeySpace::Parts)
    }

    /// Returns the index key of one record of this key.
    pub fn index_key(&self, created_seq: SequenceNumber, seq: SequenceNumber) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(self.0.len() + Self::SEQ_SUFFIX_LEN);
        bytes.extend_from_slice(&self.0);
        bytes.extend(created_seq.to_bytes().iter().map(|byte| !byte));
        bytes.extend(seq.to_bytes().iter().map(|byte| !byte));
        bytes
    }
}

/// Copies an encoded key, replacing its key space.
fn with_key_space(encoded: &[u8], space: KeySpace) -> Vec<u8> {
    let mut bytes = encoded.to_vec();
    if let Some(code) = bytes.get_mut(RecordKey::PREFIX_LEN - 1) {
        *code = space.code();
    }
    bytes
}

impl std::fmt::Debug for RecordKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let bucket = self.bucket().as_u64();
        let key = self.key();
        if self.namespace() != NamespaceId::ZERO {
            write!(f, "namespace {}, ", self.namespace())?;
        }
        write!(f, "bucket {bucket}, key {}", key.escape_ascii())?;
        let upload = self.0.get(Self::PREFIX_LEN + key.len() + 1..);
        match upload.filter(|upload| !upload.is_empty()) {
            Some(upload) => write!(f, ", {:?} {}", self.space(), upload.escape_ascii()),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use types::Epoch;

    use super::*;

    #[test]
    fn derives_upload_and_object_keys_from_part_key() {
        let bucket = BucketId::from_u64(77);
        let key = ObjectKey::parse("a/b").unwrap();
        let id = SequenceNumber::new(Epoch::new(0, 3), 4);
        let object = RecordKey::object(bucket, &key);
        assert_eq!(format!("{object:?}"), "bucket 77, key a/b");
        let upload = RecordKey::upload(bucket, &key, id);
        let part = RecordKey::part(bucket, &key, id, 5);
        assert_eq!(part.upload_of_part(), Some(upload.clone()));
        assert_eq!(part.object_of_upload(), Some(object.clone()));
        assert_eq!(upload.object_of_upload(), Some(object.clone()));
        assert_eq!(
            (upload.upload_of_part(), object.upload_of_part()),
            (None, None)
        );
        assert_eq!(object.object_of_upload(), None);
        for prefix in [
            RecordKey::upload_parts_prefix(bucket, &key, id),
            object.object_parts_prefix().unwrap(),
        ] {
            assert!(part.as_bytes().starts_with(&prefix));
            assert!(!upload.as_bytes().starts_with(&prefix));
        }
        assert_eq!(
            (part.object_parts_prefix(), upload.object_parts_prefix()),
            (None, None)
        );
    }

    #[test]
    fn index_keys_sort_by_key_then_newest_first() {
        let bucket = BucketId::from_u64(7);
        let key = |text| ObjectKey::parse(text).unwrap();
        let seq = |sequence| SequenceNumber::new(Epoch::new(0, 1), sequence);
        let a = RecordKey::object(bucket, &key("a"));
        let a_slash = RecordKey::object(bucket, &key("a/b"));
        assert!(a.index_key(seq(1), seq(1)) < a_slash.index_key(seq(9), seq(9)));
        assert!(a.index_key(seq(2), seq(2)) < a.index_key(seq(1), seq(3)));
        assert!(a.index_key(seq(1), seq(3)) < a.index_key(seq(1), seq(1)));
        assert_eq!(a_slash.key(), b"a/b");
        let part = RecordKey::part(bucket, &key("a"), seq(1), 7);
        assert_eq!(part.key(), b"a");
        for record_key in [
            a,
            a_slash,
            part,
            RecordKey::upload(bucket, &key("ü"), seq(4)),
        ] {
            assert_eq!(
                RecordKey::from_bytes(record_key.as_bytes()),
                Some(record_key.clone())
            );
            assert_eq!(RecordKey::from_bytes(&record_key.as_bytes()[..8]), None);
        }
    }
}
