//! Conversions between validated Rust types and generated protobuf types.
//!
//! The macros state a mapping once for both directions. They fail to compile if either side has a
//! field or `oneof` variant that the mapping omits.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use drive::{
    ChangeId, Fence, QueueEntry, QueueEntryId, QueuePage, RecordKey, VersionSelector, Window,
};
use quorum::DriveMask;
use types::{
    BucketId, DataLocation, DriveNumber, Epoch, Etag, Foreign, ForeignOrigin, NamespaceId,
    NanoTimestamp, NodeId, RecordHeader, RecordKind, SequenceNumber, Slot, SlotMask, StorageClass,
    Timestamp, VersionId,
};

use crate::{self as proto, bootstrap, codec};

/// A type that is sent as the protobuf message or field `P`.
pub trait Convert<P>: Sized {
    /// Returns the protobuf form.
    fn to_proto(&self) -> P;

    /// Validates a received value. Returns `None` if a required field is absent, a number is out of
    /// range, or a variant is unknown.
    fn from_proto(proto: P) -> Option<Self>;
}

/// Implements [`Convert`] with one expression for each direction.
///
/// The conversion also applies to a required field, which prost generates as an `Option`.
#[macro_export]
macro_rules! convert {
    ($rust:ty, $proto:ty, |$value:pat_param| $encode:expr, |$message:pat_param| $decode:expr) => {
        impl $crate::Convert<$proto> for $rust {
            fn to_proto(&self) -> $proto {
                let $value = self;
                $encode
            }

            fn from_proto($message: $proto) -> Option<Self> {
                $decode
            }
        }

        impl $crate::Convert<Option<$proto>> for $rust {
            fn to_proto(&self) -> Option<$proto> {
                Some($crate::Convert::to_proto(self))
            }

            fn from_proto(field: Option<$proto>) -> Option<Self> {
                $crate::Convert::from_proto(field?)
            }
        }
    };
}

/// Implements [`Convert`] between a struct and a message with the same field names.
#[macro_export]
macro_rules! convert_struct {
    ($rust:ty => $proto:ty { $($field:ident),+ $(,)? }) => {
        $crate::convert!(
            $rust,
            $proto,
            |value| {
                type Proto = $proto;
                Proto { $($field: $crate::Convert::to_proto(&value.$field)),+ }
            },
            |message| Some(Self { $($field: $crate::Convert::from_proto(message.$field)?),+ })
        );
    };
}

/// Implements [`Convert`] between an enum without fields and a protobuf enum with the same names.
#[macro_export]
macro_rules! convert_enum {
    ($rust:ty => $proto:ty { $($variant:ident),+ $(,)? }) => {
        $crate::convert!(
            $rust,
            i32,
            |value| match value {
                $(Self::$variant => <$proto>::$variant.into()),+
            },
            |number| match <$proto>::try_from(number).ok()? {
                $(<$proto>::$variant => Some(Self::$variant),)+
                <$proto>::Unspecified => None,
            }
        );
    };
}

/// Implements [`Convert`] between an enum and a message that consists of `oneof kind`.
///
/// Each line pairs a Rust variant with a protobuf variant. Both are used as a pattern in one
/// direction and as an expression in the other, and each variable is converted in between.
#[macro_export]
macro_rules! convert_oneof {
    ($rust:ty => $proto:ty, $kind:ty { $(
        $variant:ident $(($($item:ident),+))? $({ $($field:ident),+ })? => $case:ident $content:tt,
    )+ }) => {
        $crate::convert!(
            $rust,
            $proto,
            |value| {
                type Proto = $proto;
                let kind = match value {
                    $(Self::$variant $(($($item),+))? $({ $($field),+ })? => {
                        $($(let $item = $crate::Convert::to_proto($item);)+)?
                        $($(let $field = $crate::Convert::to_proto($field);)+)?
                        <$kind>::$case $content
                    })+
                };
                Proto { kind: Some(kind) }
            },
            |message| {
                type Kind = $kind;
                Some(match message.kind? {
                    $(Kind::$case $content => {
                        $($(let $item = $crate::Convert::from_proto($item)?;)+)?
                        $($(let $field = $crate::Convert::from_proto($field)?;)+)?
                        Self::$variant $(($($item),+))? $({ $($field),+ })?
                    })+
                })
            }
        );
    };
}

convert! { bool, bool, |flag| *flag, |flag| Some(flag) }
convert! { u8, u32, |number| (*number).into(), |number| number.try_into().ok() }
convert! { u16, u32, |number| (*number).into(), |number| number.try_into().ok() }
convert! { u32, u32, |number| *number, |number| Some(number) }
convert! { u64, u64, |number| *number, |number| Some(number) }
convert! { usize, u64, |number| *number as u64, |number| number.try_into().ok() }
convert! { String, String, |text| text.clone(), |text| Some(text) }
convert! { Bytes, Bytes, |bytes| bytes.clone(), |bytes| Some(bytes) }
convert! { [u8; 16], Bytes, |array| array.to_vec().into(), |bytes| bytes[..].try_into().ok() }
convert! { [u8; 32], Bytes, |array| array.to_vec().into(), |bytes| bytes[..].try_into().ok() }
convert! { BucketId, u64, |id| id.as_u64(), |id| Some(Self::from_u64(id)) }
convert! { Epoch, u64, |epoch| epoch.as_u64(), |epoch| Some(Self::from_u64(epoch)) }
convert! { NodeId, u64, |node| node.as_u64(), |node| Some(Self::new(node)) }
convert! { DriveNumber, u32, |at| at.as_u16().into(), |at| u16::from_proto(at).map(Self::new) }
convert! { NamespaceId, u32, |id| id.as_u16().into(), |id| u16::from_proto(id).map(Self::new) }
convert! { Timestamp, u64, |time| time.as_millis(), |ms| Some(Self::from_millis(ms)) }
convert! { NanoTimestamp, u64, |time| time.as_nanos(), |nanos| Some(Self::from_nanos(nanos)) }
convert! { SequenceNumber, proto::SequenceNumber, |seq| (*seq).into(), |seq| Some(seq.into()) }
convert! {
    Duration, u64,
    |duration| duration.as_nanos().try_into().unwrap_or(u64::MAX),
    |nanos| Some(Self::from_nanos(nanos))
}
convert! {
    DriveMask, u32,
    |mask| mask.bits().into(),
    |bits| bits.try_into().ok().map(Self::from_bits)
}
convert! {
    Arc<RecordKey>, Bytes,
    |key| codec::encode_record_key(key),
    |bytes| codec::decode_record_key(&bytes)
}
convert! {
    RecordHeader, proto::RecordHeader,
    |header| header.into(),
    |header| codec::decode_header(&header)
}
convert! {
    VersionSelector, proto::VersionSelector,
    |selector| (*selector).into(),
    |selector| codec::decode_selector(Some(selector))
}
convert! {
    Window, proto::HistoryWindow,
    |window| proto::HistoryWindow {
        newest: window.newest.to_proto(),
        oldest: window.oldest.to_proto(),
        max_records: window.max_records as u64,
    },
    |window| Some(Self {
        newest: window.newest?.into(),
        oldest: window.oldest?.into(),
        max_records: usize::try_from(window.max_records).unwrap_or(usize::MAX),
    })
}
convert! {
    (String, String), proto::Tag,
    |(key, value)| proto::Tag { key: key.clone(), value: value.clone() },
    |tag| Some((tag.key, tag.value))
}
convert! {
    VersionId, proto::VersionId,
    |version| match version {
        Self::Null => proto::VersionId { seq: None },
        Self::Versioned(seq) => proto::VersionId { seq: seq.to_proto() },
    },
    |version| Some(version.seq.map_or(Self::Null, |seq| Self::Versioned(seq.into())))
}
convert! {
    Etag, proto::Etag,
    |etag| {
        let (digest, parts, encrypted) = match *etag {
            Self::Md5(digest) => (digest, None, false),
            Self::Multipart(digest, parts) => (digest, Some(parts.into()), false),
            Self::EncryptedMd5(digest) => (digest, None, true),
            Self::EncryptedMultipart(digest, parts) => (digest, Some(parts.into()), true),
        };
        proto::Etag { digest: Some(digest.into()), parts, encrypted }
    },
    |etag| {
        let digest = etag.digest?.into();
        Some(match (etag.parts, etag.encrypted) {
            (None, false) => Self::Md5(digest),
            (None, true) => Self::EncryptedMd5(digest),
            (Some(parts), false) => Self::Multipart(digest, parts.try_into().ok()?),
            (Some(parts), true) => Self::EncryptedMultipart(digest, parts.try_into().ok()?),
        })
    }
}
convert! {
    Foreign, proto::Foreign,
    |foreign| proto::Foreign {
        origin: foreign.origin.to_proto(),
        nanos: foreign.nanos,
        is_late: foreign.is_late,
    },
    |foreign| Some(Self {
        origin: Convert::from_proto(foreign.origin)?,
        nanos: NanoTimestamp::from_parts(Timestamp::default(), foreign.nanos)?.submilli_nanos(),
        is_late: foreign.is_late,
    })
}
convert_enum!(ForeignOrigin => proto::ForeignOrigin { Replica, Import });
convert! { Slot, u32, |slot| slot.to_stored().into(), |stored| codec::decode_slot(stored) }
convert! { Fence, proto::Fence, |fence| (*fence).into(), |fence| codec::decode_fence(fence) }
convert! {
    QueueEntryId, Bytes,
    |id| id.to_bytes().into(),
    |bytes| Self::from_bytes(&bytes)
}
convert! {
    ChangeId, Bytes,
    |change| QueueEntryId::first_of(*change).to_proto(),
    |bytes| QueueEntryId::from_bytes(&bytes).map(|id| id.change)
}
convert! {
    (QueueEntryId, bool), proto::QueuePageEntry,
    |(id, committed)| proto::QueuePageEntry { id: id.to_proto(), committed: *committed },
    |entry| Some((QueueEntryId::from_bytes(&entry.id)?, entry.committed))
}
convert_struct!(QueueEntry => proto::QueueEntry { id, body });
convert_struct!(QueuePage => proto::QueuePage { entries, fenced, next });
convert_enum!(RecordKind => proto::RecordKind { Object, DeleteMarker, Tombstone });
convert_enum!(StorageClass => proto::StorageClass { Standard, Reduced });
convert_enum!(DataLocation => proto::DataLocation { None, Inline, File, Parts });

impl<T: Convert<P>, P> Convert<P> for Box<T> {
    fn to_proto(&self) -> P {
        T::to_proto(self)
    }

    fn from_proto(proto: P) -> Option<Self> {
        T::from_proto(proto).map(Self::new)
    }
}

/// An optional field may be absent, but not invalid.
impl<T: Convert<P>, P> Convert<Option<P>> for Option<T> {
    fn to_proto(&self) -> Option<P> {
        self.as_ref().map(T::to_proto)
    }

    fn from_proto(field: Option<P>) -> Option<Self> {
        field.map_or(Some(None), |value| T::from_proto(value).map(Some))
    }
}

impl<T: Convert<P>, P> Convert<Vec<P>> for Vec<T> {
    fn to_proto(&self) -> Vec<P> {
        self.iter().map(T::to_proto).collect()
    }

    fn from_proto(items: Vec<P>) -> Option<Self> {
        items.into_iter().map(T::from_proto).collect()
    }
}

impl<T: Convert<P> + Ord, P> Convert<Vec<P>> for BTreeSet<T> {
    fn to_proto(&self) -> Vec<P> {
        self.iter().map(T::to_proto).collect()
    }

    fn from_proto(items: Vec<P>) -> Option<Self> {
        items.into_iter().map(T::from_proto).collect()
    }
}

/// A Paxos proposal is a pair of a ballot and a decision.
impl<B, D> Convert<bootstrap::Proposal> for (B, D)
where
    B: Convert<bootstrap::Ballot>,
    D: Convert<bootstrap::Decision>,
{
    fn to_proto(&self) -> bootstrap::Proposal {
        bootstrap::Proposal {
            ballot: Some(self.0.to_proto()),
            decision: Some(self.1.to_proto()),
        }
    }

    fn from_proto(proposal: bootstrap::Proposal) -> Option<Self> {
        B::from_proto(proposal.ballot?).zip(D::from_proto(proposal.decision?))
    }
}

convert! {
    SlotMask, Bytes,
    |slots| slots.to_bytes().to_vec().into(),
    |bytes| bytes[..].try_into().ok().map(Self::from_bytes)
}
