//! Authentication of encrypted versions, and re-wrapping of their envelopes.

use std::convert::Infallible;

use bytes::Bytes;
use crypto::{DataKey, EncryptedPart, Envelope, EnvelopeKind, KeyEncryptionKey, Salt, VersionMac};
use drive::Fault;
use store::{Body, Error, NewUpload, ObjectMetadata, PutParams, Store, StoreServices, Versioning};
use types::{RecordHeader, StorageClass, VersionId};

use crate::fixture::{
    Fixture, bucket, deployment, key, list_keys, newer_metadata, put_params, quiesce,
};
use crate::upload_crashes::crashing_store;
use crate::uploads::{complete, now, part};

const ROOT: [u8; 32] = [1; 32];
const LEN: usize = 100;

struct EncryptedBody(Bytes, Vec<u8>);

impl Body for EncryptedBody {
    type Error = Infallible;

    async fn next(&mut self) -> Result<Option<Bytes>, Infallible> {
        self.0.next().await
    }

    fn salt(&self) -> Option<Salt> {
        Some([2; 16])
    }

    fn finish(&mut self, _: [u8; 16]) -> Result<ObjectMetadata, Infallible> {
        Ok(ObjectMetadata {
            envelope: Some(self.1.clone()),
            ..newer_metadata()
        })
    }
}

fn envelope(data: u8, outer: u8) -> Envelope {
    let context = ObjectMetadata::default().encryption_context(deployment(), bucket(), &key("k"));
    let data = DataKey::new(&[data; 32]);
    Envelope::wrap_key(
        EnvelopeKind::SseC,
        &KeyEncryptionKey::new([outer; 32]),
        &context,
        &data,
        [outer; 32],
    )
}

async fn put(store: &Store, versioning: Versioning, envelope: &Envelope) -> VersionId {
    let mut body = EncryptedBody(vec![0; LEN].into(), envelope.to_bytes());
    let put = PutParams {
        versioning,
        ..put_params(LEN)
    };
    store
        .put(bucket(), &key("k"), &put, &mut body)
        .await
        .unwrap()
        .version
}

fn with_mac() -> StoreServices {
    StoreServices {
        version_mac: Some(VersionMac::new(&ROOT)),
        ..StoreServices::fixture()
    }
}

#[tokio::test(start_paused = true)]
async fn version_stays_authentic_after_parity_change() {
    let store = Fixture::new(5, 1).store_with(1, with_mac());
    let version = put(&store, Versioning::Enabled, &envelope(1, 1)).await;
    crate::parity::change(&store, version, 3).await.unwrap();
    let found = store.find(bucket(), &key("k"), None).await.unwrap();
    assert_eq!(found.header.geometry.parity(), 3);
    assert!(found.metadata.version_mac.is_some());
}

#[tokio::test]
async fn rewrap_fails_if_object_was_overwritten() {
    let store = Fixture::new(2, 2).store_with(1, with_mac());
    let key = key("k");
    let rewrap = async |old, new| {
        store
            .rewrap(bucket(), &key, VersionId::Null, &old, &new)
            .await
    };
    put(&store, Versioning::Off, &envelope(1, 1)).await;
    put(&store, Versioning::Off, &envelope(2, 1)).await;
    assert_eq!(
        rewrap(envelope(1, 1), envelope(1, 2)).await,
        Err(Error::PreconditionFailed)
    );
    rewrap(envelope(2, 1), envelope(2, 2)).await.unwrap();
    let found = store.find(bucket(), &key, None).await.unwrap();
    assert_eq!(found.metadata.envelope, Some(envelope(2, 2).to_bytes()));
    assert_eq!(
        found.metadata.unknown_sections,
        newer_metadata().unknown_sections
    );
    // Substitute another version's envelope, as an attacker with access to the drives could.
    rewrap(envelope(2, 2), envelope(1, 2)).await.unwrap();
    assert_eq!(
        store.find(bucket(), &key, None).await.err(),
        Some(Error::Damaged)
    );
}

/// The re-wrap must not succeed while an offline drive may have the completed object with the old
/// envelope.
#[tokio::test(start_paused = true)]
async fn upload_rewrap_recovers_interrupted_completion() {
    let fixture = Fixture::new(2, 2);
    let key = key("k");
    let old = envelope(1, 1);
    let new = envelope(1, 2);
    let store = fixture.store(1);
    let upload = NewUpload {
        metadata: ObjectMetadata {
            envelope: Some(old.to_bytes()),
            ..ObjectMetadata::default()
        },
        class: StorageClass::Standard,
        now: now(),
        is_internal: false,
    };
    let id = store
        .multipart()
        .create(bucket(), &key, &upload)
        .await
        .unwrap();
    let only = part(&store, "k", id, 1, b"bytes").await;
    quiesce().await;
    // Four drives store the upload's completion mark, and the first one stores the object.
    let (crashing, _) = crashing_store(&fixture, 2, 5, &[]);
    assert!(complete(&crashing, "k", id, vec![only]).await.is_err());
    let store = fixture.store(3);
    fixture.drives[0].inject_fault(Fault::Offline);
    let rejected = store
        .multipart()
        .rewrap(bucket(), &key, id, &old, &new)
        .await;
    assert!(
        matches!(rejected, Err(Error::Unavailable(_))),
        "{rejected:?}"
    );
    fixture.drives[0].clear_fault(Fault::Offline);
    let result = store
        .multipart()
        .rewrap(bucket(), &key, id, &old, &new)
        .await;
    result.unwrap();
    fixture.drives[0].inject_fault(Fault::Offline);
    assert_eq!(list_keys(&store).await, ["k"]);
}

#[tokio::test]
async fn mac_covers_version_id_size_and_segments() {
    let fixture = Fixture::new(2, 2);
    let envelope = envelope(1, 1);
    let without_mac = put(&fixture.store(1), Versioning::Enabled, &envelope).await;
    let store = fixture.store_with(2, with_mac());
    assert_eq!(
        store.find(bucket(), &key("k"), None).await.err(),
        Some(Error::Damaged)
    );
    put(&store, Versioning::Enabled, &envelope).await;
    let found = store.find(bucket(), &key("k"), None).await.unwrap();
    let header = found.header;
    let segment = found.metadata.extents[0].to_segment();
    let verifies = |header: RecordHeader, segments: &[EncryptedPart]| {
        let mac = found.metadata.version_mac.unwrap();
        VersionMac::new(&ROOT)
            .verify(
                &mac,
                &header,
                &envelope.to_bytes(),
                segments.iter().copied(),
            )
            .is_ok()
    };
    assert!(verifies(header, &[segment]));
    for version in [without_mac, VersionId::Null] {
        assert!(!verifies(RecordHeader { version, ..header }, &[segment]));
    }
    assert!(!verifies(RecordHeader { size: 1, ..header }, &[segment]));
    let salt = [3; 16];
    for segments in [
        &[][..],
        &[segment, segment],
        &[EncryptedPart { salt, ..segment }],
    ] {
        assert!(!verifies(header, segments));
    }
}
