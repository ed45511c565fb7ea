//! The binary encoding of forwarded messages.
//!
//! Fields are written in order, with little-endian integers. Variable-length values have a 4-byte
//! length prefix, and enum variants a 1-byte tag.

use std::sync::Arc;

use bytes::{Buf, Bytes};
use drive::{RecordKey, VersionSelector};
use quorum::DriveMask;
use types::{
    BucketId, DataId, DataLocation, Epoch, Etag, Geometry, RecordHeader, RecordKind,
    SequenceNumber, StorageClass, Timestamp, VersionId, WriteSet,
};

use crate::error::{Cause, Error};
use crate::protocol::heal::HealDepth;
use crate::protocol::preconditions::{EtagPattern, Preconditions};
use crate::protocol::write::Versioning;
use crate::record::location::SlotMask;
use crate::record::metadata::ObjectMetadata;

/// The format version. Messages with any other version are rejected.
const FORMAT: u8 = 1;

/// A received message is malformed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct DecodeError;

/// The undecoded remainder of a message.
pub(crate) struct Reader(Bytes);

impl Reader {
    fn blob(&mut self) -> Result<Bytes, DecodeError> {
        let len = usize::try_from(u32::take(self)?).map_err(|_| DecodeError)?;
        match len <= self.0.len() {
            true => Ok(self.0.split_to(len)),
            false => Err(DecodeError),
        }
    }
}

/// A value that can be encoded in a message.
pub(crate) trait Wire: Sized {
    fn put(&self, out: &mut Vec<u8>);
    fn take(from: &mut Reader) -> Result<Self, DecodeError>;
}

/// Encodes a message, prefixed with the format version.
pub(crate) fn encode_message(value: &impl Wire) -> Bytes {
    let mut out = vec![FORMAT];
    value.put(&mut out);
    out.into()
}

/// Decodes a message. Trailing bytes are an error.
pub(crate) fn decode_message<T: Wire>(bytes: Bytes) -> Result<T, DecodeError> {
    let mut from = Reader(bytes);
    if u8::take(&mut from)? != FORMAT {
        return Err(DecodeError);
    }
    let value = T::take(&mut from)?;
    match from.0.is_empty() {
        true => Ok(value),
        false => Err(DecodeError),
    }
}

/// Implements [`Wire`] for a struct by encoding the listed fields in order.
macro_rules! fields {
    ($name:ident { $($field:ident),+ $(,)? }) => {
        impl $crate::protocol::wire::Wire for $name {
            fn put(&self, out: &mut Vec<u8>) {
                $($crate::protocol::wire::Wire::put(&self.$field, out);)+
            }

            fn take(from: &mut $crate::protocol::wire::Reader) -> Result<Self, $crate::protocol::wire::DecodeError> {
                Ok(Self { $($field: $crate::protocol::wire::Wire::take(from)?),+ })
            }
        }
    };
}

/// Implements [`Wire`] for an enum, given the fields and the tag of each variant.
macro_rules! variants {
    ($name:ident { $(
        $variant:ident $(($($item:ident),+))? $({ $($field:ident),+ })? = $code:literal
    ),+ $(,)? }) => {
        impl $crate::protocol::wire::Wire for $name {
            fn put(&self, out: &mut Vec<u8>) {
                match self {
                    $(Self::$variant $(($($item),+))? $({ $($field),+ })? => {
                        out.push($code);
                        $($($crate::protocol::wire::Wire::put($item, out);)+)?
                        $($($crate::protocol::wire::Wire::put($field, out);)+)?
                    })+
                }
            }

            fn take(from: &mut $crate::protocol::wire::Reader) -> Result<Self, $crate::protocol::wire::DecodeError> {
                Ok(match <u8 as $crate::protocol::wire::Wire>::take(from)? {
                    $($code => {
                        $($(let $item = $crate::protocol::wire::Wire::take(from)?;)+)?
                        $($(let $field = $crate::protocol::wire::Wire::take(from)?;)+)?
                        Self::$variant $(($($item),+))? $({ $($field),+ })?
                    })+
                    _ => return Err($crate::protocol::wire::DecodeError),
                })
            }
        }
    };
}

pub(crate) use {fields, variants};

macro_rules! integers {
    ($($integer:ty),+) => {
        $(impl Wire for $integer {
            fn put(&self, out: &mut Vec<u8>) {
                out.extend_from_slice(&self.to_le_bytes());
            }

            fn take(from: &mut Reader) -> Result<Self, DecodeError> {
                Wire::take(from).map(Self::from_le_bytes)
            }
        })+
    };
}

integers!(u16, u32, u64);

/// Implements [`Wire`] for a type through conversions to and from another encodable type.
macro_rules! through {
    ($($name:ty: $encode:expr, $decode:expr;)+) => {
        $(impl Wire for $name {
            fn put(&self, out: &mut Vec<u8>) {
                $encode(self).put(out);
            }

            fn take(from: &mut Reader) -> Result<Self, DecodeError> {
                $decode(Wire::take(from)?)
            }
        })+
    };
}

through! {
    u8: |byte: &u8| [*byte], |[byte]: [u8; 1]| Ok(byte);
    bool: |yes: &bool| u8::from(*yes), |yes: u8| match yes {
        0 => Ok(false),
        1 => Ok(true),
        _ => Err(DecodeError),
    };
    usize: |number: &usize| u64::try_from(*number).unwrap_or(u64::MAX),
        |number: u64| usize::try_from(number).map_err(|_| DecodeError);
    String: |text: &String| Bytes::copy_from_slice(text.as_bytes()),
        |text: Bytes| String::from_utf8(text.into()).map_err(|_| DecodeError);
    Arc<RecordKey>: |record_key: &Arc<RecordKey>| Bytes::copy_from_slice(record_key.as_bytes()),
        |name: Bytes| RecordKey::from_bytes(&name).map(Arc::new).ok_or(DecodeError);
    ObjectMetadata: ObjectMetadata::encode,
        |metadata: Bytes| ObjectMetadata::decode(&metadata).map_err(|_| DecodeError);
    BucketId: |bucket: &BucketId| bucket.as_u64(), |bucket| Ok(BucketId::from_u64(bucket));
    Epoch: |epoch: &Epoch| epoch.as_u64(), |epoch| Ok(Epoch::from_u64(epoch));
    SequenceNumber: |seq: &SequenceNumber| seq.to_bytes(), |seq| Ok(SequenceNumber::from_bytes(seq));
    DataId: |data: &DataId| data.to_bytes(), |data| Ok(DataId::from_bytes(data));
    Timestamp: |time: &Timestamp| time.as_millis(), |time| Ok(Timestamp::from_millis(time));
    SlotMask: |slots: &SlotMask| slots.to_bytes(), |slots| Ok(SlotMask::from_bytes(slots));
    Geometry: |code: &Geometry| (code.data(), code.parity()), |(data, parity): (usize, usize)| {
        let count = |count: usize| u8::try_from(count).map_err(|_| DecodeError);
        Geometry::new(count(data)?, count(parity)?).map_err(|_| DecodeError)
    };
    DriveMask: |drive_indices: &DriveMask| drive_indices.bits(), |bits| Ok(DriveMask::from_bits(bits));
    WriteSet: |set: &WriteSet| set.to_bytes(), |set| WriteSet::from_bytes(set).ok_or(DecodeError);
}

impl<const LEN: usize> Wire for [u8; LEN] {
    fn put(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(self);
    }

    fn take(from: &mut Reader) -> Result<Self, DecodeError> {
        let bytes = *from.0.first_chunk().ok_or(DecodeError)?;
        from.0.advance(LEN);
        Ok(bytes)
    }
}

impl Wire for Bytes {
    fn put(&self, out: &mut Vec<u8>) {
        u32::try_from(self.len()).unwrap_or(u32::MAX).put(out);
        out.extend_from_slice(self);
    }

    fn take(from: &mut Reader) -> Result<Self, DecodeError> {
        from.blob()
    }
}

impl<A: Wire, B: Wire> Wire for (A, B) {
    fn put(&self, out: &mut Vec<u8>) {
        self.0.put(out);
        self.1.put(out);
    }

    fn take(from: &mut Reader) -> Result<Self, DecodeError> {
        Ok((A::take(from)?, B::take(from)?))
    }
}

impl<T: Wire> Wire for Vec<T> {
    fn put(&self, out: &mut Vec<u8>) {
        u32::try_from(self.len()).unwrap_or(u32::MAX).put(out);
        self.iter().for_each(|item| item.put(out));
    }

    fn take(from: &mut Reader) -> Result<Self, DecodeError> {
        // Do not preallocate from the untrusted count. Each item takes at least one byte, so the
        // input bounds the allocation.
        (0..u32::take(from)?).map(|_| T::take(from)).collect()
    }
}

impl<T: Wire> Wire for Option<T> {
    fn put(&self, out: &mut Vec<u8>) {
        self.is_some().put(out);
        self.iter().for_each(|item| item.put(out));
    }

    fn take(from: &mut Reader) -> Result<Self, DecodeError> {
        bool::take(from)?.then(|| T::take(from)).transpose()
    }
}

impl<T: Wire, E: Wire> Wire for Result<T, E> {
    fn put(&self, out: &mut Vec<u8>) {
        self.is_ok().put(out);
        match self {
            Ok(value) => value.put(out),
            Err(error) => error.put(out),
        }
    }

    fn take(from: &mut Reader) -> Result<Self, DecodeError> {
        Ok(match bool::take(from)? {
            true => Ok(T::take(from)?),
            false => Err(E::take(from)?),
        })
    }
}

variants!(RecordKind { Object = 1, DeleteMarker = 2, Tombstone = 3 });
variants!(VersionId { Null = 1, Versioned(seq) = 2 });
variants!(Etag {
    Md5(sum) = 1,
    Multipart(sum, parts) = 2,
    EncryptedMd5(sum) = 3,
    EncryptedMultipart(sum, parts) = 4,
});
variants!(StorageClass { Standard = 1, Reduced = 2 });
variants!(DataLocation { None = 1, Inline = 2, File = 3, Parts = 4 });
variants!(Versioning { Off = 1, Enabled = 2, Suspended = 3 });
variants!(EtagPattern { Any = 1, OneOf(tags) = 2 });
variants!(Preconditions { Unconditional = 1, IfMatch(tags) = 2, IfNoneMatch(tags) = 3 });
variants!(HealDepth { Records = 1, Shards = 2 });
variants!(VersionSelector { Latest = 1, CreatedAt(seq) = 2, Null = 3, All = 4, Exact(created_seq, seq) = 5 });
variants!(Cause {
    NotLeaseholder = 1,
    LeaseLost = 2,
    Fenced = 3,
    FencedDuringCommit = 4,
    KeyLockTimeout = 5,
    Undecidable = 6,
    ReadQuorum = 7,
    TooFewWritableDrives = 8,
    CommitQuorum = 9,
    CommitTimeout = 10,
    StagingQuorum = 11,
    NotAllDrivesResponded = 12,
    DriveTimeout = 13,
    ShardUnreadable = 14,
    ConflictingRecords = 15,
    RecoveryIncomplete = 16,
    HealPreempted = 17,
    DamageReportMissing = 18,
    LeaseholderUnreachable = 19,
    InvalidResponse = 20,
    BucketBusy = 21,
    BucketDeleted = 22,
    StaleClusterState = 23,
    ChangeNotConfirmed = 24,
    NoSuchSet = 25,
    KeyMigrated = 26,
    MigrationInProgress = 27,
    MigrationNeedsAllDrives = 28,
    PoolNotConfigured = 29,
    ShuttingDown = 30,
    OutOfMemory = 31,
    RandomSourceFailed = 32,
    HashFailed = 33,
});
variants!(Error {
    NoSuchKey = 1,
    DeleteMarker { version, modified } = 2,
    NoSuchVersion = 3,
    NoSuchUpload = 4,
    InvalidPart(number) = 5,
    PreconditionFailed = 6,
    Unavailable(reason) = 7,
    Damaged = 8,
    Full = 9,
    BodyLength { got, want } = 10,
    CorruptName(bucket) = 11,
});
fields!(RecordHeader {
    kind,
    version,
    created_seq,
    seq,
    prev,
    size,
    modified,
    etag,
    geometry,
    rotation,
    class,
    location,
    data_id,
    write_set,
});
