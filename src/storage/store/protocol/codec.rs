//! Conversions between forwarded messages and the protobuf messages of `proto/forward.proto`.

use bytes::Bytes;
use proto::forward::{self as pb, ForwardResponse, forward_response};
use proto::{Convert, Empty, convert, convert_enum, convert_oneof, convert_struct};
use types::{ObjectLock, Retention};

use crate::error::{Cause, Error};
use crate::protocol::UNEXPECTED_MESSAGE;
use crate::protocol::foreign::{ForeignMetadata, ForeignRemoval, ForeignVersion};
use crate::protocol::heal::{
    DamageKind, DamagedVersion, DriveCoverage, HealDepth, HealRequest, KeyHealReport, Resolution,
};
use crate::protocol::messages::{ExpiryWindow, ForwardedRequest, ForwardedResponse, KeyOp};
use crate::protocol::parity::ParityLimits;
use crate::protocol::preconditions::{EtagPattern, ObjectMatch, Preconditions};
use crate::protocol::queue::{
    ChangeOrigin, EventContext, ListedQueueEntry, QueueAction, QueueReport, QueueSelection,
    TargetId,
};
use crate::protocol::write::{
    CompleteParams, DeleteOutput, DeleteParams, MetadataUpdate, NewUpload, Part, PutOutput,
    RetentionChange, Versioning,
};
use crate::record::metadata::{Checksum, Extent, ObjectMetadata};
use crate::record::receipt::{Receipt, ReceiptState};

/// Encodes the result of a forwarded request.
pub(crate) fn encode_response(result: &Result<ForwardedResponse, Error>) -> ForwardResponse {
    let kind = match result {
        Ok(output) => forward_response::Kind::Output(output.to_proto()),
        Err(error) => forward_response::Kind::Error(error.to_proto()),
    };
    ForwardResponse { kind: Some(kind) }
}

/// Decodes the result of a forwarded request.
///
/// An unknown output, error or cause becomes [`UNEXPECTED_MESSAGE`], which does not permit a retry:
/// the request may have been sequenced.
pub(crate) fn decode_response(response: ForwardResponse) -> Result<ForwardedResponse, Error> {
    let result = response.kind.and_then(|kind| match kind {
        forward_response::Kind::Output(output) => Convert::from_proto(output).map(Ok),
        forward_response::Kind::Error(error) => Convert::from_proto(error).map(Err),
    });
    result.unwrap_or(Err(UNEXPECTED_MESSAGE))
}

convert_oneof!(ForwardedRequest => pb::ForwardRequest, pb::forward_request::Kind {
    KeyOp { namespace, may_relocate, record_key, op } =>
        Key(pb::KeyRequest { namespace, may_relocate, record_key, op }),
    Drain(bucket) => DrainBucket(bucket),
    RepairQueue(namespace) => RepairQueue(namespace),
    ListUnhealedKeys(start) => ListUnhealedKeys(start),
    PurgeQueue(target) => PurgeQueue(target),
    ManageQueue(action, selection, slots) =>
        ManageQueue(pb::ManageQueue { action, selection, slots }),
});
convert_oneof!(KeyOp => pb::KeyOperation, pb::key_operation::Kind {
    Put(staged) => Put(staged),
    Delete(params) => Delete(params),
    UpdateMetadata(version, update, context, revision) =>
        UpdateMetadata(pb::UpdateMetadata { version, update, context, revision }),
    CreateUpload(upload) => CreateUpload(upload),
    PutPart(staged) => PutPart(staged),
    CompleteUpload(params) => CompleteUpload(params),
    FindCompletedUpload(etag, now) =>
        FindCompletedUpload(pb::FindCompletedUpload { etag, now }),
    AbortUpload(now) => AbortUpload(pb::AbortUpload { now }),
    ReadVersion(selector) => ReadVersion(selector),
    ReadHistory(range, page) => ReadHistory(pb::ReadHistory { range, page }),
    Heal(request) => Heal(request),
    HealDryRun(depth) => HealDryRun(depth),
    FindDamage(depth) => FindDamage(depth),
    ResolveDamage(resolution) => ResolveDamage(resolution),
    Expire(window) => Expire(pb::Expire { window }),
    ChangeParity { version, limits, is_resumed } =>
        ChangeParity(pb::ChangeParity { version, limits, is_resumed }),
});
convert_struct!(ParityLimits => pb::ParityLimits {
    standard_min, standard_max, reduced_min, reduced_max,
});
convert_struct!(ExpiryWindow => pb::ExpiryWindow { head, versions });
convert_oneof!(Preconditions => pb::Preconditions, pb::preconditions::Kind {
    Unconditional => Unconditional(Empty {}),
    IfMatch(pattern) => IfMatch(pattern),
    IfNoneMatch(pattern) => IfNoneMatch(pattern),
    IfModifiedAt(time) => IfModifiedAt(time),
    IfObjectMatches(expected) => IfObjectMatches(expected),
    IfRevision(revision, modified) => IfRevision(pb::RevisionMatch { revision, modified }),
    Foreign(version) => Foreign(version),
    ForeignRemoval(removal) => ForeignRemoval(removal),
});
convert_struct!(ForeignVersion => pb::ForeignVersion {
    id, origin, modified, etag, replaces_later, signed,
});
convert_struct!(ObjectMatch => pb::ObjectMatch { etags, size, modified_secs });
convert_struct!(ForeignRemoval => pb::ForeignRemoval { origin, modified, signed });
convert_struct!(ForeignMetadata => pb::ForeignMetadata {
    origin, modified, values, bypass_governance,
});
convert_oneof!(EtagPattern => pb::EtagPattern, pb::etag_pattern::Kind {
    Any => Any(Empty {}),
    OneOf(etags) => OneOf(pb::EtagList { etags }),
});
convert_oneof!(MetadataUpdate => pb::MetadataUpdate, pb::metadata_update::Kind {
    Foreign(foreign) => Foreign(foreign),
    Tags(tags) => Tags(pb::ReplaceTags { tags }),
    Envelope { old, new } => Envelope(pb::ReplaceEnvelope { old, new }),
    Retention(change) => Retention(change),
    LegalHold(is_on) => LegalHold(is_on),
    PublicRead(is_public) => PublicRead(is_public),
    Receipt(receipt) => Receipt(receipt),
});
convert_struct!(Receipt => pb::ReplicationReceipt { target, state, resync, digest, remote_version });
convert_enum!(ReceiptState => pb::ReceiptState { Requested, Completed, Failed });
convert_enum!(Versioning => pb::Versioning { Off, Enabled, Suspended });
convert_enum!(HealDepth => pb::HealDepth { Records, Shards });
convert_struct!(DeleteParams => pb::Delete {
    versioning, version, preconditions, now, bypass_governance, context,
});
convert_struct!(NewUpload => pb::CreateUpload { metadata, class, now, is_internal });
convert_struct!(CompleteParams => pb::CompleteUpload {
    versioning, preconditions, parts, etag, checksum, now, context, reserved_version,
});
convert_struct!(EventContext => pb::EventContext {
    origin, operation, principal, source_ip, host, request_id, user_agent, time,
});
convert_enum!(ChangeOrigin => pb::ChangeOrigin { Client, Replica, Import, Lifecycle });
convert! { TargetId, u64, |target| target.0, |id| Some(Self(id)) }
convert_struct!(Part => pb::Part { modified, extent });
convert_struct!(Resolution => pb::ResolveDamage { damaged, revert_to, now });

convert_oneof!(ForwardedResponse => pb::Output, pb::output::Kind {
    Done => Done(Empty {}),
    Written(output) => Put(output),
    Deleted(output) => Delete(output),
    Version(version) => Version(version),
    Upload(id) => UploadId(id),
    Current(header) => Current(pb::CurrentVersion { header }),
    History(headers) => History(pb::VersionHistory { headers }),
    HealReport(report) => HealReport(report),
    Drained(slots) => DrainedSlots(slots),
    HealRunning => HealRunning(Empty {}),
    QueueCoverage(drives) => QueueCoverage(pb::QueueCoverage { drives }),
    UnhealedKeys(record_keys) => UnhealedKeys(pb::UnhealedKeyList { record_keys }),
    Damage(versions) => Damage(pb::DamageList { versions }),
    Expired(is_unfinished) => ExpiryUnfinished(is_unfinished),
    PurgedQueue { entries, slots } => PurgedQueue(pb::PurgedQueue { entries, slots }),
    QueueReport(report, slots) => QueueReport(pb::SlotQueueReport { report, slots }),
});
convert_struct!(PutOutput => pb::PutOutput { version, etag, seq, checksums });
convert_struct!(DeleteOutput => pb::DeleteOutput { version, marker });
convert_struct!(KeyHealReport => pb::HealReport {
    versions, healthy, lost, undecidable, repaired, collected_tombstones, discarded_records,
    stale_before, stale_after, clean,
});
convert_enum!(QueueAction => pb::QueueAction { List, Retry, Purge });
convert_struct!(QueueSelection => pb::QueueSelection { target, bucket, only_dead_letters });
convert_struct!(QueueReport => pb::QueueReport { changed, listed });
convert_struct!(ListedQueueEntry => pb::ListedQueueEntry {
    queued_at, bucket, key, event, is_dead_letter,
});
convert_struct!(DriveCoverage => pb::DriveCoverage { drive_index, membership, slots });
convert_struct!(HealRequest => pb::HealRequest { depth, membership, is_resumed });
convert_struct!(DamagedVersion => pb::DamagedVersion { header, kind, previous });
convert_enum!(DamageKind => pb::DamageKind { Lost, Undecidable });

convert_oneof!(Error => pb::StoreError, pb::store_error::Kind {
    NoSuchKey => NoSuchKey(Empty {}),
    DeleteMarker { version, modified } => DeleteMarker(pb::DeleteMarker { version, modified }),
    NoSuchVersion => NoSuchVersion(Empty {}),
    NoSuchUpload => NoSuchUpload(Empty {}),
    InvalidPart(number) => InvalidPart(number),
    PreconditionFailed => PreconditionFailed(Empty {}),
    VersionConflict => VersionConflict(Empty {}),
    Unavailable(cause) => Unavailable(cause),
    Damaged => Damaged(Empty {}),
    Full => Full(Empty {}),
    BodyLength { received, expected } =>
        BodyLength(pb::BodyLengthMismatch { received, expected }),
    CorruptName(bucket) => CorruptName(bucket),
    ObjectLocked => ObjectLocked(Empty {}),
});
convert_enum!(Cause => pb::Cause {
    NotLeaseholder, LeaseLost, Fenced, FencedDuringCommit, KeyLockTimeout, Undecidable, ReadQuorum,
    TooFewWritableDrives, CommitQuorum, CommitTimeout, StagingQuorum, NotAllDrivesResponded,
    DriveTimeout, ShardUnreadable, ConflictingRecords, RecoveryIncomplete, HealPreempted,
    DamageReportMissing, LeaseholderUnreachable, InvalidResponse, BucketBusy, BucketDeleted,
    StaleClusterState, ChangeNotConfirmed, NoSuchSet, KeyRelocated, RelocationInProgress,
    ParityChangeDeferred,
    RelocationNeedsAllDrives,  ShuttingDown, OutOfMemory, RandomSourceFailed,
    HashFailed, UnsupportedOperation, RecordTooNew, FormatLevelTooLow, ClockNotConfirmed,
    QueueFull, QueueEntryTooLarge, QueueNotLoaded, TombstoneNotCollected, RemovedAfterSigning,
    ShardsNotReusable,
});

// Object metadata and its parts keep their stored encoding.
convert! { ObjectMetadata, Bytes, |metadata| metadata.encode(), |bytes| Self::decode(&bytes).ok() }
convert! {
    Extent, Bytes,
    |extent| ObjectMetadata { extents: vec![extent.clone()], ..Default::default() }.encode(),
    |bytes| ObjectMetadata::from_proto(bytes)?.extents.pop()
}
convert! {
    Checksum, Bytes,
    |checksum| ObjectMetadata { checksums: vec![checksum.clone()], ..Default::default() }.encode(),
    |bytes| ObjectMetadata::from_proto(bytes)?.checksums.pop()
}
convert! {
    RetentionChange, pb::ReplaceRetention,
    |change| pb::ReplaceRetention {
        retention: change.retention.map(encode_retention),
        bypass_governance: change.bypass_governance,
    },
    |message| Some(Self {
        retention: match message.retention {
            Some(bytes) => Some(ObjectMetadata::from_proto(bytes)?.lock.retention?),
            None => None,
        },
        bypass_governance: message.bypass_governance,
    })
}

fn encode_retention(retention: Retention) -> Bytes {
    let lock = ObjectLock {
        retention: Some(retention),
        legal_hold: None,
    };
    ObjectMetadata {
        lock,
        ..ObjectMetadata::default()
    }
    .encode()
}
