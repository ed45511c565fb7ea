//! The metadata part of a version record, and its binary encoding.
//!
//! The layout is `format level (1) ‖ sections`, where a section is `tag (1) ‖ length (4) ‖
//! content` and a string is `length (4) ‖ UTF-8`. Integers are little endian. A truncated
//! section is corruption.
//!
//! Sections with unknown tags are preserved, unless the tag has the must-understand bit: then only
//! a newer release may use the record.

use bytes::Bytes;
use crypto::{CopiedPartKey, EncryptedPart, EnvelopeContext, Salt, VersionMacTag};
use drive::FormatLevel;
use erasure::{FrameFormat, ShardKey};
use types::{
    BucketId, ChangeTimes, DataId, DataLocation, DeploymentId, ForeignOrigin, Geometry,
    NanoTimestamp, ObjectKey, ObjectLock, Retention, RetentionMode, SequenceNumber, Timestamp,
    VersionId,
};

use self::MetadataDecodeError::{Corrupt, TooNew};
use crate::error::{Cause, Error};
use crate::record::receipt::{Receipt, ReceiptState};

/// A checksum algorithm of S3.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ChecksumKind {
    /// CRC-32, IEEE.
    Crc32,
    /// CRC-32C, Castagnoli.
    Crc32c,
    /// SHA-1.
    Sha1,
    /// SHA-256.
    Sha256,
    /// CRC-64/NVME.
    Crc64Nvme,
    /// SHA-512.
    Sha512,
    /// MD5.
    Md5,
    /// XXH64 with seed 0.
    XxHash64,
    /// The 64-bit variant of XXH3.
    XxHash3,
    /// The 128-bit variant of XXH3.
    XxHash128,
}

impl ChecksumKind {
    const ALL: [Self; 10] = [
        Self::Crc32,
        Self::Crc32c,
        Self::Sha1,
        Self::Sha256,
        Self::Crc64Nvme,
        Self::Sha512,
        Self::Md5,
        Self::XxHash64,
        Self::XxHash3,
        Self::XxHash128,
    ];

    fn code(self) -> u8 {
        match self {
            Self::Crc32 => 1,
            Self::Crc32c => 2,
            Self::Sha1 => 3,
            Self::Sha256 => 4,
            Self::Crc64Nvme => 5,
            Self::Sha512 => 6,
            Self::Md5 => 7,
            Self::XxHash64 => 8,
            Self::XxHash3 => 9,
            Self::XxHash128 => 10,
        }
    }

    fn from_code(code: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.code() == code)
    }
}

/// A checksum that a client sent or requested, stored to be returned on reads.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Checksum {
    /// The algorithm.
    pub kind: ChecksumKind,
    /// The number of parts, if this is a checksum of the parts' checksums (`COMPOSITE`).
    pub composite: Option<u16>,
    /// The raw checksum bytes.
    pub sum: Vec<u8>,
}

/// What a multipart object's checksum is computed over.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ChecksumForm {
    /// The checksums of its parts.
    Composite,
    /// Its bytes.
    FullObject,
}

/// The checksum that a multipart upload requires on each part.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ChecksumRequirement {
    /// The algorithm.
    pub kind: ChecksumKind,
    /// How the checksum of the completed object is computed.
    pub form: ChecksumForm,
}

/// A separately erasure-coded byte range: a single-part object, or one part of a multipart object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Extent {
    /// The part number, or 0 for a single-part object.
    pub number: u16,
    /// The stored size in bytes, including encryption overhead.
    pub size: u64,
    /// The ID of the write attempt that produced the shards.
    pub data: DataId,
    /// The number of data and parity shards.
    pub geometry: Geometry,
    /// `shard = (drive index + rotation) mod N`.
    pub rotation: u8,
    /// Whether the shards are inline or in files.
    pub data_location: DataLocation,
    /// The format of its frames.
    pub frame_format: FrameFormat,
    /// CRC-64/NVME of the bytes, checked on every full read.
    pub crc: u64,
    /// The digest of its ETag, as stored: the MD5 of the bytes, unless they are encrypted.
    pub md5: [u8; 16],
    /// The part's checksum, if the upload requires one.
    pub checksum: Option<Checksum>,
    /// The key-derivation salt, if the data is encrypted.
    pub salt: Option<Salt>,
    /// The key of a part whose ciphertext was copied from another object.
    pub copied_key: Option<CopiedPartKey>,
}

impl Extent {
    /// Returns the key that computes and verifies the checksums of this extent's frames.
    pub(crate) fn shard_key(&self, deployment: DeploymentId) -> ShardKey {
        ShardKey::new(self.frame_format, deployment, self.data, self.number.into())
    }

    /// Returns the parameters needed to decrypt this extent.
    pub fn to_segment(&self) -> EncryptedPart {
        EncryptedPart {
            number: self.number,
            size: self.plain_size(),
            // A missing salt yields the wrong key, so decryption fails.
            salt: self.salt.unwrap_or_default(),
            copied_key: self.copied_key,
        }
    }

    /// Returns the plaintext size in bytes.
    pub fn plain_size(&self) -> u64 {
        match self.salt {
            None => self.size,
            Some(_) => crypto::plaintext_len(self.size).unwrap_or(0),
        }
    }
}

/// Everything that a version record stores apart from its header.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ObjectMetadata {
    /// HTTP headers that are returned unchanged, such as `content-type` and `cache-control`.
    pub headers: Vec<(String, String)>,
    /// User metadata, names without `x-amz-meta-`.
    pub user: Vec<(String, String)>,
    /// Object tags.
    pub tags: Vec<(String, String)>,
    /// Checksums of the whole object.
    pub checksums: Vec<Checksum>,
    /// The object's data: no extent if it is empty, otherwise one per part.
    pub extents: Vec<Extent>,
    /// The encrypted data key, if the object is encrypted. The store never decrypts it.
    pub envelope: Option<Vec<u8>>,
    /// The MAC that binds the envelope to this version. Set by the store.
    pub version_mac: Option<VersionMacTag>,
    /// For uploads: the checksum that each part must carry.
    pub required_checksum: Option<ChecksumRequirement>,
    /// For objects: the ID of the upload that produced it. For uploads: its own ID, once completion
    /// has started.
    pub upload: Option<SequenceNumber>,
    /// For uploads: the ID that the object will get, if it is a foreign version.
    pub foreign_upload: Option<(VersionId, ForeignOrigin)>,
    /// For foreign delete markers: when this deployment received it.
    pub arrived: Option<Timestamp>,
    /// When the tags and the lock last changed.
    pub changed: ChangeTimes,
    /// What each target of outgoing replication has of the version.
    pub receipts: Vec<Receipt>,
    /// The retention and legal hold. For uploads: those that the object will get.
    pub lock: ObjectLock,
    /// Whether the ACL is `public-read`. For uploads: whether the object's will be.
    pub is_public: bool,
    /// The tag and content of each section that a newer release added. They stay with the version
    /// through every rewrite, but a copy is a new version and does not inherit them.
    pub unknown_sections: Vec<(u8, Vec<u8>)>,
}

/// The metadata of a record cannot be decoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum MetadataDecodeError {
    /// A section is truncated or invalid.
    #[error("object metadata is corrupt")]
    Corrupt,
    /// The record has a higher format level, or an unknown section that must be understood.
    #[error("{}", Cause::RecordTooNew)]
    TooNew,
}

impl From<MetadataDecodeError> for Error {
    fn from(error: MetadataDecodeError) -> Self {
        match error {
            Corrupt => Self::Damaged,
            TooNew => Self::Unavailable(Cause::RecordTooNew),
        }
    }
}

/// Set in the tag of a section that a release must not ignore.
const MUST_UNDERSTAND: u8 = 0x80;

const HEADERS: u8 = 1;
const USER: u8 = 2;
const TAGS: u8 = 3;
const CHECKSUMS: u8 = 4;
const EXTENTS: u8 = 5;
const REQUIRED_CHECKSUM: u8 = 6;
const UPLOAD: u8 = 7;
const ENVELOPE: u8 = 8;
const VERSION_MAC: u8 = 9;
/// `legal hold (1) ‖ retention mode (1) ‖ retain-until date in Unix milliseconds (8)`. A code of 0
/// means that the value is not set.
const OBJECT_LOCK: u8 = MUST_UNDERSTAND | 11;
/// `tags (8) ‖ retention (8) ‖ legal hold (8)`, in Unix nanoseconds. 0 means that a time is not set.
const CHANGE_TIMES: u8 = 12;
/// The time at which a foreign delete marker arrived, in Unix milliseconds (8).
const ARRIVED: u8 = 14;
/// Empty. Present if the ACL is `public-read`.
const PUBLIC_READ: u8 = 20;
/// For each receipt: `target (8) ‖ state (1) ‖ resync (4) ‖ digest (8) ‖ remote version (string)`. The
/// state is 1 if requested, 2 if completed and 3 if failed.
const RECEIPTS: u8 = 30;
/// `origin (1) ‖ version ID (16)`. The origin is 1 for a replica and 2 for an import, and the ID is
/// zero for `null`.
const FOREIGN_UPLOAD: u8 = MUST_UNDERSTAND | 13;
/// For each extent with a copied key, in their order: `part number (2) ‖ key (32)`. Follows the extents.
const COPIED_KEYS: u8 = MUST_UNDERSTAND | 22;

/// Returns the level that the cluster must have reached before a section is stored.
///
/// Every release preserves optional sections. A new must-understand section needs its own arm with
/// a new level; without one it can never be committed.
fn section_level(tag: u8) -> FormatLevel {
    match tag {
        ..MUST_UNDERSTAND | OBJECT_LOCK | FOREIGN_UPLOAD => FormatLevel::BASELINE,
        COPIED_KEYS => FormatLevel::V10,
        MUST_UNDERSTAND.. => FormatLevel(u8::MAX),
    }
}

/// Returns the level that the cluster must have reached before frames of a format are stored.
pub(crate) fn frame_level(format: FrameFormat) -> FormatLevel {
    match format {
        FrameFormat::Blake3 => FormatLevel::BASELINE,
        FrameFormat::Crc64 => FormatLevel::V10,
    }
}

/// Flags for the optional fields at the end of an extent.
const HAS_CHECKSUM: u8 = 1;
const HAS_SALT: u8 = 2;
/// The flag of an extent with [`FrameFormat::Crc64`].
const HAS_CRC_FRAMES: u8 = 4;

impl ObjectMetadata {
    /// Encodes the metadata for storage in a record.
    pub fn encode(&self) -> Bytes {
        let mut out = Vec::with_capacity(192 + self.envelope.as_ref().map_or(0, Vec::len));
        let formats = self.extents.iter().map(|extent| extent.frame_format);
        out.push(
            formats
                .map(frame_level)
                .fold(FormatLevel::BASELINE, Ord::max)
                .0,
        );
        for (tag, pairs) in [
            (HEADERS, &self.headers),
            (USER, &self.user),
            (TAGS, &self.tags),
        ] {
            if !pairs.is_empty() {
                put_section(&mut out, tag, |out| {
                    for (name, value) in pairs {
                        put_bytes(out, name.as_bytes());
                        put_bytes(out, value.as_bytes());
                    }
                });
            }
        }
        if !self.checksums.is_empty() {
            put_section(&mut out, CHECKSUMS, |out| {
                self.checksums.iter().for_each(|sum| put_checksum(out, sum))
            });
        }
        if !self.extents.is_empty() {
            put_section(&mut out, EXTENTS, |out| {
                self.extents
                    .iter()
                    .for_each(|extent| put_extent(out, extent))
            });
        }
        put_copied_keys(&mut out, &self.extents);
        if let Some(envelope) = &self.envelope {
            put_section(&mut out, ENVELOPE, |out| out.extend_from_slice(envelope));
        }
        if let Some(mac) = self.version_mac {
            put_section(&mut out, VERSION_MAC, |out| out.extend(mac));
        }
        if let Some(required) = self.required_checksum {
            let form = match required.form {
                ChecksumForm::Composite => 1,
                ChecksumForm::FullObject => 2,
            };
            put_section(&mut out, REQUIRED_CHECKSUM, |out| {
                out.push(required.kind.code());
                out.push(form);
            });
        }
        if let Some(upload) = self.upload {
            put_section(&mut out, UPLOAD, |out| out.extend(upload.to_bytes()));
        }
        put_foreign_sections(&mut out, self);
        if !self.lock.is_empty() {
            put_section(&mut out, OBJECT_LOCK, |out| put_lock(out, self.lock));
        }
        if self.is_public {
            put_section(&mut out, PUBLIC_READ, |_| {});
        }
        put_receipts(&mut out, &self.receipts);
        for (tag, content) in &self.unknown_sections {
            put_section(&mut out, *tag, |out| out.extend_from_slice(content));
        }
        out.into()
    }

    /// Returns the context that this version's envelope is bound to.
    pub fn encryption_context(
        &self,
        deployment: DeploymentId,
        bucket: BucketId,
        key: &ObjectKey,
    ) -> EnvelopeContext {
        // No header has an empty name, so an empty pair keeps user metadata from being mistaken for
        // headers.
        let separator = Default::default();
        let pairs = self.headers.iter().chain([&separator]).chain(&self.user);
        EnvelopeContext::new(deployment, bucket, key, pairs)
    }

    /// Returns the IDs of the shard files that hold the data.
    pub(crate) fn files(&self) -> impl Iterator<Item = DataId> + '_ {
        let files = self.extents.iter();
        let files = files.filter(|extent| extent.data_location == DataLocation::File);
        files.map(|extent| extent.data)
    }

    /// Decodes the metadata of a record.
    ///
    /// # Errors
    ///
    /// Fails if the metadata is corrupt or needs a newer release. The latter is not damage.
    pub fn decode(bytes: &[u8]) -> Result<Self, MetadataDecodeError> {
        let mut input = Decoder(bytes);
        match input.byte()? {
            0 => return Err(Corrupt),
            level if level > FormatLevel::NEWEST.0 => return Err(TooNew),
            _ => {}
        }
        let mut metadata = Self::default();
        while !input.0.is_empty() {
            let tag = input.byte()?;
            let mut content = Decoder(input.bytes()?);
            match tag {
                HEADERS => metadata.headers = content.pairs()?,
                USER => metadata.user = content.pairs()?,
                TAGS => metadata.tags = content.pairs()?,
                CHECKSUMS => {
                    while !content.0.is_empty() {
                        metadata.checksums.push(content.checksum()?);
                    }
                }
                EXTENTS => {
                    while !content.0.is_empty() {
                        metadata.extents.push(content.extent()?);
                    }
                }
                COPIED_KEYS => content.copied_keys(&mut metadata.extents)?,
                REQUIRED_CHECKSUM => {
                    metadata.required_checksum = Some(content.checksum_requirement()?)
                }
                ENVELOPE => metadata.envelope = Some(content.0.to_vec()),
                VERSION_MAC => metadata.version_mac = Some(content.array()?),
                UPLOAD => metadata.upload = Some(SequenceNumber::from_bytes(content.array()?)),
                CHANGE_TIMES => metadata.changed = content.change_times()?,
                FOREIGN_UPLOAD => metadata.foreign_upload = Some(content.foreign_upload()?),
                ARRIVED => {
                    let millis = u64::from_le_bytes(content.array()?);
                    metadata.arrived = Some(Timestamp::from_millis(millis));
                }
                PUBLIC_READ => metadata.is_public = true,
                RECEIPTS => metadata.receipts = content.receipts()?,
                OBJECT_LOCK => metadata.lock = content.lock()?,
                MUST_UNDERSTAND.. => return Err(TooNew),
                _ => metadata.unknown_sections.push((tag, content.0.to_vec())),
            }
        }
        Ok(metadata)
    }
}

/// Appends a section, and raises the level in the first byte of `out` to that of the section.
fn put_section(out: &mut Vec<u8>, tag: u8, fill: impl FnOnce(&mut Vec<u8>)) {
    if let Some(level) = out.first_mut() {
        *level = section_level(tag).0.max(*level);
    }
    out.push(tag);
    let len_offset = out.len();
    out.extend_from_slice(&[0; 4]);
    fill(out);
    let len = u32::try_from(out.len() - len_offset - 4).unwrap_or(u32::MAX);
    if let Some(slot) = out.get_mut(len_offset..len_offset + 4) {
        slot.copy_from_slice(&len.to_le_bytes());
    }
}

fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    let len = u32::try_from(bytes.len()).unwrap_or(u32::MAX);
    out.extend_from_slice(&len.to_le_bytes());
    out.extend_from_slice(bytes);
}

fn put_checksum(out: &mut Vec<u8>, checksum: &Checksum) {
    out.push(checksum.kind.code());
    out.extend_from_slice(&checksum.composite.unwrap_or(0).to_le_bytes());
    put_bytes(out, &checksum.sum);
}

fn put_copied_keys(out: &mut Vec<u8>, extents: &[Extent]) {
    let numbered_key = |extent: &Extent| Some((extent.number, extent.copied_key?));
    let mut keys = extents.iter().filter_map(numbered_key).peekable();
    if keys.peek().is_none() {
        return;
    }
    put_section(out, COPIED_KEYS, |out| {
        for (number, key) in keys {
            out.extend(number.to_le_bytes());
            out.extend(key);
        }
    });
}

fn put_receipts(out: &mut Vec<u8>, receipts: &[Receipt]) {
    if receipts.is_empty() {
        return;
    }
    put_section(out, RECEIPTS, |out| {
        for receipt in receipts {
            out.extend(receipt.target.to_le_bytes());
            out.push(match receipt.state {
                ReceiptState::Requested => 1,
                ReceiptState::Completed => 2,
                ReceiptState::Failed => 3,
            });
            out.extend(receipt.resync.to_le_bytes());
            out.extend(receipt.digest.to_le_bytes());
            put_bytes(out, receipt.remote_version.as_bytes());
        }
    });
}

fn put_foreign_sections(out: &mut Vec<u8>, metadata: &ObjectMetadata) {
    let changed = metadata.changed;
    if !changed.is_empty() {
        let times = [changed.tags, changed.retention, changed.legal_hold];
        let times = times.map(|time| time.map_or(0, NanoTimestamp::as_nanos).to_le_bytes());
        put_section(out, CHANGE_TIMES, |out| out.extend(times.as_flattened()));
    }
    if let Some(arrived) = metadata.arrived {
        put_section(out, ARRIVED, |out| {
            out.extend(arrived.as_millis().to_le_bytes())
        });
    }
    if let Some((version, origin)) = metadata.foreign_upload {
        put_section(out, FOREIGN_UPLOAD, |out| {
            out.push(match origin {
                ForeignOrigin::Replica => 1,
                ForeignOrigin::Import => 2,
            });
            out.extend(match version {
                VersionId::Null => [0; 16],
                VersionId::Versioned(id) => id.to_bytes(),
            });
        });
    }
}

fn put_lock(out: &mut Vec<u8>, lock: ObjectLock) {
    out.push(match lock.legal_hold {
        None => 0,
        Some(false) => 1,
        Some(true) => 2,
    });
    out.push(match lock.retention.map(|retention| retention.mode) {
        None => 0,
        Some(RetentionMode::Governance) => 1,
        Some(RetentionMode::Compliance) => 2,
    });
    let until = lock
        .retention
        .map_or(0, |retention| retention.until.as_millis());
    out.extend_from_slice(&until.to_le_bytes());
}

fn put_extent(out: &mut Vec<u8>, extent: &Extent) {
    out.extend_from_slice(&extent.number.to_le_bytes());
    out.extend_from_slice(&extent.size.to_le_bytes());
    out.extend_from_slice(&extent.data.to_bytes());
    let counts = [extent.geometry.data(), extent.geometry.parity()];
    out.extend(counts.map(|count| u8::try_from(count).unwrap_or(u8::MAX)));
    out.push(extent.rotation);
    out.push(match extent.data_location {
        DataLocation::None => 0,
        DataLocation::Inline => 1,
        DataLocation::File => 2,
        DataLocation::Parts => 3,
    });
    out.extend_from_slice(&extent.crc.to_le_bytes());
    out.extend_from_slice(&extent.md5);
    let flag = |is_set: bool, bit: u8| if is_set { bit } else { 0 };
    out.push(
        flag(extent.checksum.is_some(), HAS_CHECKSUM)
            | flag(extent.salt.is_some(), HAS_SALT)
            | flag(extent.frame_format == FrameFormat::Crc64, HAS_CRC_FRAMES),
    );
    if let Some(checksum) = &extent.checksum {
        put_checksum(out, checksum);
    }
    out.extend(extent.salt.into_iter().flatten());
}

struct Decoder<'a>(&'a [u8]);

impl<'a> Decoder<'a> {
    fn take(&mut self, len: usize) -> Result<&'a [u8], MetadataDecodeError> {
        let (front, rest) = self.0.split_at_checked(len).ok_or(Corrupt)?;
        self.0 = rest;
        Ok(front)
    }

    fn array<const LEN: usize>(&mut self) -> Result<[u8; LEN], MetadataDecodeError> {
        let (front, rest) = self.0.split_first_chunk().ok_or(Corrupt)?;
        self.0 = rest;
        Ok(*front)
    }

    fn byte(&mut self) -> Result<u8, MetadataDecodeError> {
        self.array::<1>().map(|[byte]| byte)
    }

    fn bytes(&mut self) -> Result<&'a [u8], MetadataDecodeError> {
        let len = u32::from_le_bytes(self.array()?);
        self.take(usize::try_from(len).map_err(|_| Corrupt)?)
    }

    fn text(&mut self) -> Result<String, MetadataDecodeError> {
        let bytes = self.bytes()?;
        std::str::from_utf8(bytes)
            .map(str::to_owned)
            .map_err(|_| Corrupt)
    }

    fn pairs(&mut self) -> Result<Vec<(String, String)>, MetadataDecodeError> {
        let mut pairs = Vec::new();
        while !self.0.is_empty() {
            pairs.push((self.text()?, self.text()?));
        }
        Ok(pairs)
    }

    fn copied_keys(&mut self, extents: &mut [Extent]) -> Result<(), MetadataDecodeError> {
        let mut extents = extents.iter_mut();
        while !self.0.is_empty() {
            let number = u16::from_le_bytes(self.array()?);
            let extent = extents.find(|extent| extent.number == number);
            extent.ok_or(Corrupt)?.copied_key = Some(self.array()?);
        }
        Ok(())
    }

    fn receipts(&mut self) -> Result<Vec<Receipt>, MetadataDecodeError> {
        let mut receipts = Vec::new();
        while !self.0.is_empty() {
            receipts.push(Receipt {
                target: u64::from_le_bytes(self.array()?),
                state: match self.byte()? {
                    1 => ReceiptState::Requested,
                    2 => ReceiptState::Completed,
                    3 => ReceiptState::Failed,
                    _ => return Err(Corrupt),
                },
                resync: u32::from_le_bytes(self.array()?),
                digest: u64::from_le_bytes(self.array()?),
                remote_version: self.text()?,
            });
        }
        Ok(receipts)
    }

    fn checksum(&mut self) -> Result<Checksum, MetadataDecodeError> {
        let kind = ChecksumKind::from_code(self.byte()?).ok_or(Corrupt)?;
        let composite = Some(u16::from_le_bytes(self.array()?)).filter(|parts| *parts > 0);
        Ok(Checksum {
            kind,
            composite,
            sum: self.bytes()?.to_vec(),
        })
    }

    fn checksum_requirement(&mut self) -> Result<ChecksumRequirement, MetadataDecodeError> {
        let kind = ChecksumKind::from_code(self.byte()?).ok_or(Corrupt)?;
        let form = match self.byte()? {
            1 => ChecksumForm::Composite,
            2 => ChecksumForm::FullObject,
            _ => return Err(Corrupt),
        };
        Ok(ChecksumRequirement { kind, form })
    }

    fn change_times(&mut self) -> Result<ChangeTimes, MetadataDecodeError> {
        let mut time = || {
            let nanos = self.array().map(u64::from_le_bytes);
            nanos.map(|nanos| (nanos > 0).then_some(NanoTimestamp::from_nanos(nanos)))
        };
        Ok(ChangeTimes {
            tags: time()?,
            retention: time()?,
            legal_hold: time()?,
        })
    }

    fn foreign_upload(&mut self) -> Result<(VersionId, ForeignOrigin), MetadataDecodeError> {
        let origin = match self.byte()? {
            1 => ForeignOrigin::Replica,
            2 => ForeignOrigin::Import,
            _ => return Err(Corrupt),
        };
        let version = match SequenceNumber::from_bytes(self.array()?) {
            SequenceNumber::ZERO => VersionId::Null,
            id => VersionId::Versioned(id),
        };
        Ok((version, origin))
    }

    fn lock(&mut self) -> Result<ObjectLock, MetadataDecodeError> {
        let legal_hold = match self.byte()? {
            0 => None,
            1 => Some(false),
            2 => Some(true),
            _ => return Err(Corrupt),
        };
        let mode = match self.byte()? {
            0 => None,
            1 => Some(RetentionMode::Governance),
            2 => Some(RetentionMode::Compliance),
            _ => return Err(Corrupt),
        };
        let until = Timestamp::from_millis(u64::from_le_bytes(self.array()?));
        Ok(ObjectLock {
            retention: mode.map(|mode| Retention { mode, until }),
            legal_hold,
        })
    }

    fn extent(&mut self) -> Result<Extent, MetadataDecodeError> {
        let number = u16::from_le_bytes(self.array()?);
        let size = u64::from_le_bytes(self.array()?);
        let data = DataId::from_bytes(self.array()?);
        let geometry = Geometry::new(self.byte()?, self.byte()?).map_err(|_| Corrupt)?;
        let rotation = self.byte()?;
        let data_location = match self.byte()? {
            0 => DataLocation::None,
            1 => DataLocation::Inline,
            2 => DataLocation::File,
            3 => DataLocation::Parts,
            _ => return Err(Corrupt),
        };
        let crc = u64::from_le_bytes(self.array()?);
        let md5 = self.array()?;
        let has = self.byte()?;
        if has & !(HAS_CHECKSUM | HAS_SALT | HAS_CRC_FRAMES) != 0 {
            return Err(Corrupt);
        }
        let has = |bit: u8| has & bit != 0;
        let checksum = has(HAS_CHECKSUM).then(|| self.checksum()).transpose()?;
        let salt = has(HAS_SALT).then(|| self.array()).transpose()?;
        Ok(Extent {
            number,
            size,
            data,
            geometry,
            rotation,
            data_location,
            frame_format: if has(HAS_CRC_FRAMES) {
                FrameFormat::Crc64
            } else {
                FrameFormat::Blake3
            },
            crc,
            md5,
            checksum,
            salt,
            copied_key: None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample() -> ObjectMetadata {
        let checksum = Checksum {
            kind: ChecksumKind::Sha256,
            composite: Some(3),
            sum: vec![7; 32],
        };
        ObjectMetadata {
            headers: vec![("content-type".into(), "text/plain".into())],
            user: vec![
                ("colour".into(), "grün".into()),
                ("empty".into(), String::new()),
            ],
            tags: vec![("a".into(), "b".into())],
            checksums: vec![checksum.clone()],
            extents: vec![Extent {
                number: 3,
                size: 5 << 20,
                data: DataId::from_bytes([9; 16]),
                geometry: Geometry::new(2, 2).unwrap(),
                rotation: 3,
                data_location: DataLocation::File,
                frame_format: FrameFormat::Blake3,
                crc: 42,
                md5: [1; 16],
                checksum: Some(checksum),
                salt: Some([4; 16]),
                copied_key: None,
            }],
            envelope: Some(vec![1, 2, 3]),
            required_checksum: Some(ChecksumRequirement {
                kind: ChecksumKind::Crc32c,
                form: ChecksumForm::FullObject,
            }),
            version_mac: Some([9; 16]),
            upload: Some(SequenceNumber::new(types::Epoch::new(0, 2), 3)),
            foreign_upload: None,
            arrived: None,
            changed: ChangeTimes::default(),
            receipts: Vec::new(),
            lock: ObjectLock::default(),
            is_public: false,
            unknown_sections: Vec::new(),
        }
    }

    #[test]
    fn metadata_round_trips() {
        for metadata in [ObjectMetadata::default(), sample()] {
            assert_eq!(ObjectMetadata::decode(&metadata.encode()), Ok(metadata));
        }
    }

    #[test]
    fn one_extent_with_crc_frames_raises_the_level() {
        let old = Extent {
            checksum: None,
            salt: None,
            ..sample().extents.remove(0)
        };
        let new = Extent {
            frame_format: FrameFormat::Crc64,
            ..old.clone()
        };
        for (last, level, flags) in [(&old, 9, 0), (&new, 10, 4)] {
            let metadata = ObjectMetadata {
                extents: vec![old.clone(), last.clone()],
                ..ObjectMetadata::default()
            };
            let bytes = metadata.encode();
            assert_eq!((bytes[0], bytes[bytes.len() - 1]), (level, flags));
            assert_eq!(ObjectMetadata::decode(&bytes), Ok(metadata));
        }
    }

    #[test]
    fn copied_keys_have_a_stable_encoding_at_level_10() {
        let extent = |(number, copied_key)| Extent {
            number,
            copied_key,
            ..sample().extents.remove(0)
        };
        let with_keys = |keys: [_; 3]| ObjectMetadata {
            extents: [1, 2, 258].into_iter().zip(keys).map(extent).collect(),
            ..ObjectMetadata::default()
        };
        let extents = with_keys([None; 3]).encode();
        let header = [0x96, 68, 0, 0, 0];
        let keys = [&[1, 0][..], &[7; 32], &[2, 1], &[8; 32]].concat();
        let bytes = [&[10], &extents[1..], &header, &keys].concat();
        let metadata = with_keys([Some([7; 32]), None, Some([8; 32])]);
        assert_eq!(metadata.encode(), bytes);
        assert_eq!(ObjectMetadata::decode(&bytes), Ok(metadata));
        let without_extents = [&[10][..], &header, &keys].concat();
        assert_eq!(ObjectMetadata::decode(&without_extents), Err(Corrupt));
    }

    #[test]
    fn lock_section_has_a_stable_encoding() {
        let retention = Retention {
            mode: RetentionMode::Compliance,
            until: Timestamp::from_millis(258),
        };
        let metadata = ObjectMetadata {
            lock: ObjectLock {
                retention: Some(retention),
                legal_hold: Some(false),
            },
            ..ObjectMetadata::default()
        };
        let bytes = [9, 0x8b, 10, 0, 0, 0, 1, 2, 2, 1, 0, 0, 0, 0, 0, 0];
        assert_eq!(metadata.encode(), bytes[..]);
        assert_eq!(ObjectMetadata::decode(&bytes), Ok(metadata));
    }

    #[test]
    fn public_acl_has_a_stable_encoding() {
        let metadata = ObjectMetadata {
            is_public: true,
            ..ObjectMetadata::default()
        };
        let bytes = [9, 20, 0, 0, 0, 0];
        assert_eq!(metadata.encode(), bytes[..]);
        assert_eq!(ObjectMetadata::decode(&bytes), Ok(metadata));
    }

    #[test]
    fn receipts_have_a_stable_encoding() {
        let receipt = Receipt {
            resync: 3,
            digest: 4,
            remote_version: "v".to_owned(),
            ..Receipt::new(1, ReceiptState::Completed)
        };
        let metadata = ObjectMetadata {
            receipts: vec![receipt],
            ..ObjectMetadata::default()
        };
        let stored =
            b"\x09\x1e\x1a\0\0\0\x01\0\0\0\0\0\0\0\x02\x03\0\0\0\x04\0\0\0\0\0\0\0\x01\0\0\0v";
        assert_eq!(*metadata.encode(), *stored);
        assert_eq!(ObjectMetadata::decode(stored), Ok(metadata));
    }

    #[test]
    fn foreign_sections_have_a_stable_encoding() {
        let id = VersionId::Versioned(SequenceNumber::from_bytes([9; 16]));
        let metadata = ObjectMetadata {
            changed: ChangeTimes {
                retention: Some(NanoTimestamp::from_nanos(258)),
                ..ChangeTimes::default()
            },
            foreign_upload: Some((id, ForeignOrigin::Import)),
            ..ObjectMetadata::default()
        };
        let times = [[0; 8], [2, 1, 0, 0, 0, 0, 0, 0], [0; 8]];
        let sections: [&[u8]; 4] = [
            &[9, 12, 24, 0, 0, 0],
            times.as_flattened(),
            &[0x8d, 17, 0, 0, 0, 2],
            &[9; 16],
        ];
        assert_eq!(metadata.encode(), sections.concat());
        assert_eq!(ObjectMetadata::decode(&sections.concat()), Ok(metadata));
    }

    #[test]
    fn checksum_algorithm_round_trips_wherever_it_is_stored() {
        let changes: [fn(&mut ObjectMetadata, ChecksumKind); 3] = [
            |metadata, kind| metadata.checksums[0].kind = kind,
            |metadata, kind| metadata.extents[0].checksum.as_mut().unwrap().kind = kind,
            |metadata, kind| metadata.required_checksum.as_mut().unwrap().kind = kind,
        ];
        for (kind, change) in ChecksumKind::ALL
            .into_iter()
            .flat_map(|kind| changes.map(|change| (kind, change)))
        {
            let mut metadata = ObjectMetadata {
                checksums: sample().checksums,
                extents: sample().extents,
                required_checksum: sample().required_checksum,
                ..ObjectMetadata::default()
            };
            change(&mut metadata, kind);
            let bytes = metadata.encode();
            assert_eq!(ObjectMetadata::decode(&bytes), Ok(metadata));
        }
    }

    #[test]
    fn truncated_metadata_is_rejected() {
        let bytes = sample().encode();
        // Truncation at a section boundary looks like fewer sections. The drive's checksum detects
        // that case.
        let decodable = (1..bytes.len())
            .filter(|len| ObjectMetadata::decode(&bytes[..*len]).is_ok())
            .count();
        assert_eq!(decodable, 9);
        assert_eq!(ObjectMetadata::decode(&[]), Err(Corrupt));
        assert_eq!(ObjectMetadata::decode(&[0]), Err(Corrupt));
    }

    #[test]
    fn unknown_optional_sections_are_preserved() {
        let mut bytes = sample().encode().to_vec();
        bytes.extend_from_slice(&[127, 2, 0, 0, 0, 1, 2, 100, 0, 0, 0, 0]);
        let mut decoded = ObjectMetadata::decode(&bytes).unwrap();
        assert_eq!(decoded.encode(), bytes);
        decoded.unknown_sections.clear();
        assert_eq!(decoded, sample());
    }

    #[test]
    fn higher_level_or_must_understand_section_is_too_new() {
        for bytes in [&[FormatLevel::NEWEST.0 + 1][..], &[9, 200, 0, 0, 0, 0]] {
            assert_eq!(ObjectMetadata::decode(bytes), Err(TooNew));
        }
    }
}
