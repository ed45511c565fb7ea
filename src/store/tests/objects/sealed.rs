//! Encrypted versions: what they are bound to, and how their envelopes are replaced.

use std::convert::Infallible;

use bytes::Bytes;
use drive::Fault;
use seal::{Binder, DataKey, Envelope, Kind, OuterKey, Run, Salt};
use store::{Body, Error, NewUpload, Properties, Put, Store, Versioning};
use types::{Head, StorageClass, VersionId};

use crate::rig::{Rig, bucket, calm, deployment, key, names, put_of};
use crate::upload_crashes::mortal;
use crate::uploads::{complete, now, part};

const ROOT: [u8; 32] = [1; 32];
const LEN: usize = 100;

struct Sealed(Bytes, Vec<u8>);

impl Body for Sealed {
    type Error = Infallible;

    async fn next(&mut self) -> Result<Option<Bytes>, Infallible> {
        self.0.next().await
    }

    fn salt(&self) -> Option<Salt> {
        Some([2; 16])
    }

    fn finish(&mut self, _: [u8; 16]) -> Result<Properties, Infallible> {
        Ok(Properties {
            envelope: Some(self.1.clone()),
            ..Properties::default()
        })
    }
}

fn envelope(data: u8, outer: u8) -> Envelope {
    let context = Properties::default().context(deployment(), bucket(), &key("k"));
    let data = DataKey::new(&[data; 32]);
    Envelope::seal(
        Kind::Customer,
        &OuterKey::new([outer; 32]),
        &context,
        &data,
        [outer; 32],
    )
}

async fn put(store: &Store, versioning: Versioning, envelope: &Envelope) -> VersionId {
    let mut body = Sealed(vec![0; LEN].into(), envelope.to_bytes());
    let put = Put {
        versioning,
        ..put_of(LEN)
    };
    store
        .put(bucket(), &key("k"), &put, &mut body)
        .await
        .unwrap()
        .version
}

#[tokio::test]
async fn a_rewrap_leaves_an_object_alone_that_was_replaced_meanwhile() {
    let (store, key) = (Rig::new(2, 2).store(1), key("k"));
    store.bind_by(Binder::new(&ROOT));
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
    assert_eq!(found.properties.envelope, Some(envelope(2, 2).to_bytes()));
    // The envelope of another version, as whoever writes to the drives could put it there.
    rewrap(envelope(2, 2), envelope(1, 2)).await.unwrap();
    assert_eq!(
        store.find(bucket(), &key, None).await.err(),
        Some(Error::Damaged)
    );
}

/// Fails if the upload is taken for done while a drive that is not heard may have it as an object, with the old envelope.
#[tokio::test(start_paused = true)]
async fn a_rewrap_of_an_upload_brings_its_cut_off_completion_to_light() {
    let (rig, key) = (Rig::new(2, 2), key("k"));
    let (old, new) = (envelope(1, 1), envelope(1, 2));
    let store = rig.store(1);
    let upload = NewUpload {
        properties: Properties {
            envelope: Some(old.to_bytes()),
            ..Properties::default()
        },
        class: StorageClass::Standard,
        now: now(),
    };
    let id = store.create_upload(bucket(), &key, &upload).await.unwrap();
    let only = part(&store, "k", id, 1, b"bytes").await;
    calm().await;
    // Four drives take the upload's mark, and the first one the object.
    let (dying, _) = mortal(&rig, 2, 5, &[]);
    assert!(complete(&dying, "k", id, vec![only]).await.is_err());
    let store = rig.store(3);
    rig.twins[0].fail(Fault::Offline);
    let unsure = store.rewrap_upload(bucket(), &key, id, &old, &new).await;
    assert!(matches!(unsure, Err(Error::Unavailable(_))), "{unsure:?}");
    rig.twins[0].mend(Fault::Offline);
    let done = store.rewrap_upload(bucket(), &key, id, &old, &new).await;
    done.unwrap();
    rig.twins[0].fail(Fault::Offline);
    assert_eq!(names(&store).await, ["k"]);
}

#[tokio::test]
async fn a_version_is_bound_to_its_id_its_size_and_its_runs() {
    let (store, envelope) = (Rig::new(2, 2).store(1), envelope(1, 1));
    let unbound = put(&store, Versioning::Enabled, &envelope).await;
    store.bind_by(Binder::new(&ROOT));
    assert_eq!(
        store.find(bucket(), &key("k"), None).await.err(),
        Some(Error::Damaged)
    );
    put(&store, Versioning::Enabled, &envelope).await;
    let found = store.find(bucket(), &key("k"), None).await.unwrap();
    let (head, run) = (found.head, found.properties.extents[0].run());
    let holds = |head: Head, runs: &[Run]| {
        let binding = found.properties.binding.unwrap();
        Binder::new(&ROOT)
            .check(&binding, &head, &envelope.to_bytes(), runs.iter().copied())
            .is_ok()
    };
    assert!(holds(head, &[run]));
    for version in [unbound, VersionId::Null] {
        assert!(!holds(Head { version, ..head }, &[run]));
    }
    assert!(!holds(Head { size: 1, ..head }, &[run]));
    let salt = [3; 16];
    for runs in [&[][..], &[run, run], &[Run { salt, ..run }]] {
        assert!(!holds(head, runs));
    }
}
