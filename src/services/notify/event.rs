//! Events, in the compact form that the queue stores.

use std::collections::BTreeMap;

use s3_types::EventName;
use store::{Change, ChangeOrigin, CurrentVersion, EventContext, ObjectMetadata};
use types::{
    BucketId, ByteRange, RecordHeader, RecordKind, SequenceNumber, StorageClass, Timestamp,
    VersionId,
};

use crate::decide::event_name;

/// Something that happened to a bucket or an object.
#[derive(Clone, Copy)]
pub struct Occurrence<'a> {
    /// The kind of event.
    pub name: EventName,
    /// The bucket's name and ID.
    pub bucket: (&'a str, BucketId),
    /// The object key. Empty for an event of the bucket itself.
    pub key: &'a str,
    /// The position of the event among those of its key, or of its bucket name.
    pub sequence: SequenceNumber,
    /// The record that was written or read.
    pub header: Option<&'a RecordHeader>,
    /// The metadata of the version, unless it was deleted.
    pub metadata: Option<&'a ObjectMetadata>,
    /// The bytes that a GET or HEAD selected.
    pub range: Option<ByteRange>,
}

impl<'a> Occurrence<'a> {
    /// Describes the creation or deletion of a bucket. `epoch` is its creation epoch.
    pub fn of_bucket(name: EventName, bucket: (&'a str, BucketId), epoch: types::Epoch) -> Self {
        Self {
            name,
            bucket,
            key: "",
            sequence: SequenceNumber::new(epoch, (name == EventName::BucketRemoved).into()),
            header: None,
            metadata: None,
            range: None,
        }
    }

    /// Describes a change, unless it has no event.
    pub(crate) fn of_change(change: &Change<'a>, bucket: &'a str) -> Option<Self> {
        let name = event_name(change.kind, change.context)?;
        Some(Self {
            name,
            bucket: (bucket, change.bucket),
            key: change.key,
            sequence: change.header.seq,
            header: Some(change.header),
            metadata: change.metadata.filter(|_| name != EventName::Delete),
            range: None,
        })
    }
}

/// The payload of a queue entry, which itself holds the key and the bucket's ID.
///
/// This is a stored format: never change or reuse a tag.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Event {
    #[prost(string, tag = "1")]
    pub(crate) name: String,
    #[prost(uint64, tag = "2")]
    pub(crate) time_ms: u64,
    #[prost(string, tag = "3")]
    pub(crate) bucket: String,
    #[prost(bytes = "vec", tag = "4")]
    pub(crate) sequencer: Vec<u8>,
    /// Empty for the null version.
    #[prost(string, tag = "5")]
    pub(crate) version_id: String,
    #[prost(uint64, tag = "6")]
    pub(crate) size: u64,
    /// In its stored form, so that the queue reveals no more about an encrypted object than its
    /// record does.
    #[prost(string, tag = "7")]
    pub(crate) etag: String,
    /// The record's `userMetadata`.
    #[prost(btree_map = "string, string", tag = "8")]
    pub(crate) metadata: BTreeMap<String, String>,
    #[prost(bool, tag = "9")]
    pub(crate) is_lifecycle: bool,
    #[prost(string, tag = "10")]
    pub(crate) principal: String,
    #[prost(string, tag = "11")]
    pub(crate) source_ip: String,
    #[prost(string, tag = "12")]
    pub(crate) user_agent: String,
    #[prost(string, tag = "13")]
    pub(crate) request_id: String,
    /// The `Range` of a partial read.
    #[prost(string, tag = "14")]
    pub(crate) range: String,
    /// The length of a read's response.
    #[prost(uint64, optional, tag = "15")]
    pub(crate) content_length: Option<u64>,
    /// Whether the change left the current version as it was. For the `namespace` format.
    #[prost(bool, tag = "16")]
    pub(crate) is_noncurrent: bool,
    /// Describes the version that a deletion made current. For the `namespace` format.
    #[prost(message, optional, boxed, tag = "17")]
    pub(crate) promoted: Option<Box<Event>>,
}

impl Event {
    /// Creates the event of a change, including its effect on the current version.
    pub(crate) fn of_change(
        occurrence: &Occurrence<'_>,
        change: &Change<'_>,
        now: Timestamp,
    ) -> Self {
        let mut event = Self::new(occurrence, change.context, now);
        event.is_noncurrent = *change.current == CurrentVersion::Unchanged;
        if let CurrentVersion::Promoted(version) = change.current {
            let (header, metadata) = &**version;
            let (name, metadata) = match header.kind {
                RecordKind::DeleteMarker => (EventName::DeleteMarkerCreated, None),
                _ => (EventName::Put, Some(metadata)),
            };
            // It has the sequencer of the deletion, so that it does not count as a late duplicate.
            let promoted = Occurrence {
                name,
                header: Some(header),
                metadata,
                ..*occurrence
            };
            event.promoted = Some(Box::new(Self::new(&promoted, change.context, now)));
        }
        event
    }

    pub(crate) fn new(occurrence: &Occurrence<'_>, context: &EventContext, now: Timestamp) -> Self {
        let version = occurrence.header.map(|header| header.version);
        let version = version.filter(|version| *version != VersionId::Null);
        let mut event = Self {
            name: occurrence.name.as_str().to_owned(),
            time_ms: now.as_millis(),
            bucket: occurrence.bucket.0.to_owned(),
            sequencer: occurrence.sequence.to_bytes().to_vec(),
            version_id: version
                .map(|version| version.to_string())
                .unwrap_or_default(),
            is_lifecycle: context.origin == ChangeOrigin::Lifecycle,
            principal: context.principal.clone(),
            source_ip: context.source_ip.clone(),
            user_agent: context.user_agent.clone(),
            request_id: context.request_id.clone(),
            content_length: occurrence.range.map(|range| range.len()),
            ..Self::default()
        };
        if let Some((header, metadata)) = occurrence.header.zip(occurrence.metadata) {
            event.size = header.size;
            event.etag = header.etag.to_string();
            event.metadata = user_metadata(header, metadata);
        }
        if let Some(range) = occurrence.range
            && (1..event.size).contains(&range.len())
        {
            event.range = format!("bytes={}-{}", range.start, range.end - 1);
        }
        event
    }
}

/// Returns the headers that MinIO reports, in its spelling.
fn user_metadata(header: &RecordHeader, metadata: &ObjectMetadata) -> BTreeMap<String, String> {
    let mut all = BTreeMap::from([("content-type".to_owned(), "binary/octet-stream".to_owned())]);
    let headers = metadata.headers.iter();
    all.extend(headers.filter(|(name, _)| name != "expires").cloned());
    let user = metadata.user.iter();
    all.extend(user.map(|(name, value)| (user_header_name(name), value.clone())));
    if header.class != StorageClass::Standard {
        let class = s3_types::storage_class_name(header.class);
        all.insert("x-amz-storage-class".to_owned(), class.to_owned());
    }
    let retention = metadata.lock.retention;
    let legal_hold = metadata.lock.legal_hold;
    let retention = retention.into_iter().flat_map(s3_types::retention_headers);
    let lock = retention.chain(
        legal_hold
            .into_iter()
            .flat_map(s3_types::legal_hold_headers),
    );
    all.extend(lock.map(|(name, value)| (name.to_owned(), value)));
    all
}

/// Converts `my-key` to `X-Amz-Meta-My-Key`.
fn user_header_name(name: &str) -> String {
    let mut header = "X-Amz-Meta-".to_owned();
    for letter in name.chars() {
        header.push(if header.ends_with('-') {
            letter.to_ascii_uppercase()
        } else {
            letter
        });
    }
    header
}

#[cfg(test)]
mod tests {
    use prost::Message;

    use super::*;

    /// Entries that the previous release queued must still be delivered.
    #[test]
    fn stored_event_keeps_decoding() {
        let stored = b"\x0a\x01n\x10\x02\x1a\x01b\x22\x01\x04\x2a\x01v\x30\x06\x3a\x01e\
            \x42\x06\x0a\x01k\x12\x01m\x48\x01\x52\x01p\x5a\x01i\x62\x01u\x6a\x01r";
        let expected = Event {
            name: "n".into(),
            time_ms: 2,
            bucket: "b".into(),
            sequencer: vec![4],
            version_id: "v".into(),
            size: 6,
            etag: "e".into(),
            metadata: [("k".into(), "m".into())].into(),
            is_lifecycle: true,
            principal: "p".into(),
            source_ip: "i".into(),
            user_agent: "u".into(),
            request_id: "r".into(),
            ..Event::default()
        };
        assert_eq!(Event::decode(&stored[..]), Ok(expected));
    }
}
