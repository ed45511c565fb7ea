//! Registers: the things whose changes are ordered, and how they sort.

use types::{BucketId, ObjectKey, SequenceNumber};

/// The kinds of registers a bucket has; each is a range of its own in the index.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum KeySpace {
    /// Objects: what lists show.
    Objects,
    /// Multipart uploads that were begun and neither completed nor aborted.
    Uploads,
    /// Parts of uploads.
    Parts,
}

impl KeySpace {
    /// The byte after the bucket id.
    pub fn code(self) -> u8 {
        match self {
            Self::Objects => 1,
            Self::Uploads => 2,
            Self::Parts => 3,
        }
    }
}

/// The name of a register, as the bytes under which its rows sort:
/// `bucket id (8, big endian) ‖ space (1) ‖ key ‖ 0x00 [‖ upload (16) ‖ part (2, big endian)]`.
/// Keys hold no NUL, so no register's name is a prefix of another's. A row's index key is the
/// register ‖ `!born` (16) ‖ `!order` (16): the newest comes first.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RecordKey(Box<[u8]>);

impl RecordKey {
    /// Bytes before the key.
    pub const PREFIX_LEN: usize = 9;
    /// Bytes of a row's index key after the register.
    pub const SEQ_SUFFIX_LEN: usize = 32;

    /// The register of an object.
    pub fn object(bucket: BucketId, key: &ObjectKey) -> Self {
        Self::build(bucket, KeySpace::Objects, key, &[])
    }

    /// The register of one upload: its id is the order of its creation.
    pub fn upload(bucket: BucketId, key: &ObjectKey, upload: SequenceNumber) -> Self {
        Self::build(bucket, KeySpace::Uploads, key, &upload.to_bytes())
    }

    /// The register of one part of an upload.
    pub fn part(bucket: BucketId, key: &ObjectKey, upload: SequenceNumber, part: u16) -> Self {
        let mut suffix = [0; 18];
        suffix[..16].copy_from_slice(&upload.to_bytes());
        suffix[16..].copy_from_slice(&part.to_be_bytes());
        Self::build(bucket, KeySpace::Parts, key, &suffix)
    }

    /// The prefix of the registers of all parts of an upload.
    pub fn upload_parts_prefix(
        bucket: BucketId,
        key: &ObjectKey,
        upload: SequenceNumber,
    ) -> Vec<u8> {
        Self::build(bucket, KeySpace::Parts, key, &upload.to_bytes())
            .0
            .into()
    }

    /// The prefix of all registers of a space whose key begins with `prefix`.
    pub fn prefix(bucket: BucketId, space: KeySpace, prefix: &str) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(Self::PREFIX_LEN + prefix.len() + 1);
        bytes.extend_from_slice(&bucket.as_u64().to_be_bytes());
        bytes.push(space.code());
        bytes.extend_from_slice(prefix.as_bytes());
        bytes
    }

    /// The register whose name these bytes are; `None` if they are none.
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

    /// The bytes under which it sorts.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// The bucket that it is in.
    pub fn bucket(&self) -> BucketId {
        BucketId::from_u64(self.0.first_chunk().map_or(0, |id| u64::from_be_bytes(*id)))
    }

    /// The object key inside the name.
    pub fn key(&self) -> &[u8] {
        let encoded = self.0.get(Self::PREFIX_LEN..).unwrap_or_default();
        encoded.split(|byte| *byte == 0).next().unwrap_or_default()
    }

    /// Which kind of thing it is.
    pub fn space(&self) -> KeySpace {
        match self.0.get(Self::PREFIX_LEN - 1) {
            Some(2) => KeySpace::Uploads,
            Some(3) => KeySpace::Parts,
            _ => KeySpace::Objects,
        }
    }

    /// The register of the upload that a part belongs to; `None` for other registers.
    pub fn upload_of_part(&self) -> Option<Self> {
        let encoded = self.0.get(..self.0.len().checked_sub(2)?)?;
        (self.space() == KeySpace::Parts)
            .then(|| Self(with_key_space(encoded, KeySpace::Uploads).into()))
    }

    /// The register of the object that an upload, or a part's upload, is to become; `None` for
    /// that of an object.
    pub fn object_of_upload(&self) -> Option<Self> {
        let encoded = self.0.get(..=Self::PREFIX_LEN + self.key().len())?;
        (self.space() != KeySpace::Objects)
            .then(|| Self(with_key_space(encoded, KeySpace::Objects).into()))
    }

    /// The prefix of the registers of all parts that may become this object; `None` for
    /// registers of other things.
    pub fn object_parts_prefix(&self) -> Option<Vec<u8>> {
        (self.space() == KeySpace::Objects).then(|| with_key_space(&self.0, KeySpace::Parts))
    }

    /// The index key of a row of this register.
    pub fn index_key(&self, created_seq: SequenceNumber, seq: SequenceNumber) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(self.0.len() + Self::SEQ_SUFFIX_LEN);
        bytes.extend_from_slice(&self.0);
        bytes.extend(created_seq.to_bytes().iter().map(|byte| !byte));
        bytes.extend(seq.to_bytes().iter().map(|byte| !byte));
        bytes
    }
}

/// The same name in another space.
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
    use super::*;
    use types::Epoch;

    #[test]
    fn derives_upload_and_object_keys_from_part_key() {
        let (bucket, key) = (BucketId::from_u64(77), ObjectKey::parse("a/b").unwrap());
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
