//! Records with a must-understand section of a newer release.

use std::convert::Infallible;
use std::sync::Arc;

use bytes::Bytes;
use drive::FormatLevel;
use store::{
    Body, BucketStateSource, Cause, Error, HealDepth, ObjectMetadata, StoreServices, Versioning,
    WriteError,
};
use types::{BucketId, Epoch, NamespaceId, ObjectLockConfig};

use crate::fixture::{
    Fixture, bucket, content, delete, delete_version, get, grant, headers, headers_in, key,
    list_keys, put_params, quiesce,
};
use crate::relocation::run_pass;
use crate::width::{Stage, TwoWidths};

pub(crate) struct ClusterAt(pub(crate) FormatLevel);

impl BucketStateSource for ClusterAt {
    fn versioning(&self, _: BucketId, _: Epoch) -> Option<Versioning> {
        Some(Versioning::Off)
    }

    fn object_lock(&self, _: BucketId) -> Option<ObjectLockConfig> {
        None
    }

    fn bucket_name(&self, _: BucketId) -> Option<String> {
        None
    }

    fn format_level(&self) -> FormatLevel {
        self.0
    }
}

struct NewerBody(Bytes);

impl Body for NewerBody {
    type Error = Infallible;

    async fn next(&mut self) -> Result<Option<Bytes>, Infallible> {
        self.0.next().await
    }

    fn finish(&mut self, _: [u8; 16]) -> Result<ObjectMetadata, Infallible> {
        Ok(ObjectMetadata {
            unknown_sections: vec![(u8::MAX, Vec::new())],
            ..ObjectMetadata::default()
        })
    }
}

async fn put_newer(fixture: &Fixture, level: FormatLevel, size: usize) -> Result<(), Error> {
    let services = StoreServices {
        bucket_state: Arc::new(ClusterAt(level)),
        ..StoreServices::fixture()
    };
    let store = fixture.store_with(1, services);
    let mut body = NewerBody(content(size, 1).into());
    let key = key("k");
    let params = put_params(size);
    let result = store.put(bucket(), &key, &params, &mut body).await;
    quiesce().await;
    result.map(drop).map_err(|WriteError::Store(error)| error)
}

#[tokio::test(start_paused = true)]
async fn record_above_cluster_level_reaches_no_drive() {
    let fixture = Fixture::new(2, 2);
    let result = put_newer(&fixture, FormatLevel::NEWEST, 99).await;
    assert_eq!(result, Err(Error::Unavailable(Cause::FormatLevelTooLow)));
    assert_eq!(headers(&fixture.drives[0], "k").await, []);
}

#[tokio::test(start_paused = true)]
async fn too_new_version_is_listed_but_not_served_changed_or_reported_lost() {
    let too_new = Some(Error::Unavailable(Cause::RecordTooNew));
    for size in [99, 200 << 10] {
        let fixture = Fixture::new(2, 2);
        let widths = TwoWidths::from_old(&fixture, 2, 1);
        let key = key("k");
        put_newer(&fixture, FormatLevel(u8::MAX), size)
            .await
            .unwrap();
        let before = headers(&fixture.drives[0], "k").await;
        let store = widths.store(2, Stage::Old);
        assert_eq!(get(&store, "k").await.err(), too_new);
        let tagged = store.set_tags(bucket(), &key, None, Vec::new(), None).await;
        assert_eq!(tagged.err(), too_new);
        assert_eq!(delete(&store, "k").await.err(), too_new);
        let suspended = delete_version(&store, "k", Versioning::Suspended, None).await;
        assert_eq!(suspended.err(), too_new);
        let healed = store.healer().heal(bucket(), &key, HealDepth::Shards).await;
        assert_eq!(healed.err(), too_new);

        widths.apply(&store, Stage::Relocating);
        grant(&store, 3);
        assert_eq!(run_pass(store.relocator()).await.moved, 0);
        assert_eq!(list_keys(&store).await, ["k"]);
        assert_eq!(headers(&fixture.drives[0], "k").await, before);
        assert_eq!(
            headers_in(&widths.new.drives[0], NamespaceId::new(1), "k").await,
            []
        );
    }
}
