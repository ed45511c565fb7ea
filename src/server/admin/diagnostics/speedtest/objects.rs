//! The object speed test, which uses a temporary bucket.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use admin_types::routes;
use admin_types::speed_test::{NodeObjectRates, ObjectRates, ObjectSpeed};
use bytes::Bytes;
use cluster_state::Command;
use futures_util::future::join_all;
use futures_util::{StreamExt, TryStreamExt, stream};
use serde::{Deserialize, Serialize};
use server_node::local_node::LocalNode;
use server_node::streaming::json_line;
use store::{
    Body, DeleteParams, ListItem, ListRequest, ObjectMetadata, Preconditions, PutParams, Store,
    Versioning, WriteError,
};
use tokio::sync::mpsc;
use tokio::time::Instant;
use types::{BucketId, ByteRange, NodeId, ObjectKey, StorageClass};

use super::request::ObjectTestParams;
use super::{SpeedTestRunner, error_line, per_second, until_stopped};
use crate::cluster::calls::NodeHandler;

/// The start of the name of a test bucket.
pub(super) const BUCKET_PREFIX: &str = "speedtest-";
/// Autotuning stops at this many concurrent operations per node.
const CONCURRENCY_MAX: usize = 256;
/// Size of the random block that objects are filled with.
const BLOCK_LEN: usize = 1 << 20;
/// Concurrent deletes during cleanup.
const DELETE_CONCURRENCY: usize = 32;

/// The write or read phase of a test.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Phase {
    /// The ID of the temporary bucket.
    pub(crate) bucket: u64,
    /// The size of each object, in bytes.
    pub(crate) size: u64,
    pub(crate) concurrency: usize,
    pub(crate) duration: Duration,
    /// The number of objects that are available to read. `None` in the write phase.
    pub(crate) written: Option<u64>,
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct PhaseResult {
    /// The number of objects that were written or read.
    pub(crate) objects: u64,
    pub(crate) elapsed: Duration,
}

type NodeResults = BTreeMap<NodeId, Result<PhaseResult, String>>;

/// Returns the name of the test bucket with this ID.
pub(super) fn bucket_name(id: BucketId) -> String {
    format!("{BUCKET_PREFIX}{:016x}", id.as_u64())
}

fn key(node: NodeId, number: u64) -> Result<ObjectKey, String> {
    let key = ObjectKey::parse(&format!("{}/{number}", node));
    key.map_err(|error| error.to_string())
}

/// Runs one phase on this node.
impl NodeHandler for routes::TestObjects {
    type Input = Phase;
    type Output = PhaseResult;

    async fn execute(phase: Phase, node: &LocalNode) -> Result<Self::Output, String> {
        // The test bucket was just created, possibly through another node.
        let barrier = node.cluster_state.barrier().await;
        barrier.map_err(|error| error.to_string())?;
        let store = &node.store;
        let node_id = node.topology.node_id;
        let bucket = BucketId::from_u64(phase.bucket);
        let started = Instant::now();
        let next = AtomicU64::new(0);
        let done = AtomicU64::new(0);
        // Use random data, which the storage cannot compress.
        let mut block = vec![0; BLOCK_LEN];
        getrandom::fill(&mut block).map_err(|error| error.to_string())?;
        let body = RepeatingBody {
            block: block.into(),
            remaining: phase.size,
        };
        let worker = async || {
            while started.elapsed() < phase.duration {
                let number = next.fetch_add(1, Ordering::Relaxed);
                match phase.written {
                    None => write(node, bucket, &key(node_id, number)?, body.clone()).await?,
                    Some(0) => return Err("no objects were written on this node".to_owned()),
                    Some(written) => read(store, bucket, &key(node_id, number % written)?).await?,
                }
                done.fetch_add(1, Ordering::Relaxed);
            }
            Ok::<_, String>(())
        };
        let workers = (0..phase.concurrency).map(|_| worker());
        let all = join_all(workers);
        let results = Box::pin(async { all.await.into_iter().collect::<Result<(), String>>() });
        until_stopped(node, results).await?;
        Ok(PhaseResult {
            objects: done.load(Ordering::Relaxed),
            elapsed: started.elapsed(),
        })
    }
}

/// A body that repeats one block, so that memory use is independent of the object size.
#[derive(Clone)]
struct RepeatingBody {
    block: Bytes,
    remaining: u64,
}

impl Body for RepeatingBody {
    type Error = Infallible;

    async fn next(&mut self) -> Result<Option<Bytes>, Infallible> {
        let len = usize::try_from(self.remaining).unwrap_or(usize::MAX);
        let len = len.min(self.block.len());
        self.remaining -= len as u64;
        Ok((len > 0).then(|| self.block.slice(..len)))
    }

    fn finish(&mut self, _: [u8; 16]) -> Result<ObjectMetadata, Infallible> {
        Ok(ObjectMetadata::default())
    }
}

async fn write(
    node: &LocalNode,
    bucket: BucketId,
    key: &ObjectKey,
    mut body: RepeatingBody,
) -> Result<(), String> {
    let put = PutParams {
        versioning: Versioning::Off,
        preconditions: Preconditions::Unconditional,
        size: body.remaining,
        class: StorageClass::Standard,
        now: node.cluster_state.now(),
        context: None,
    };
    match node.store.put(bucket, key, &put, &mut body).await {
        Ok(_) => Ok(()),
        Err(WriteError::Store(error)) => Err(error.to_string()),
        Err(WriteError::Body(never)) => match never {},
    }
}

async fn read(store: &Store, bucket: BucketId, key: &ObjectKey) -> Result<(), String> {
    let found = store.find(bucket, key, None).await;
    let found = found.map_err(|error| error.to_string())?;
    let range = ByteRange::full(found.header.size);
    let read = found.stream(range).try_for_each(async |_| Ok(()));
    read.await.map_err(|error| error.to_string())
}

/// Runs the test. With autotuning, doubles the concurrency while throughput improves by over 10%.
pub(super) async fn measure(
    test: &SpeedTestRunner,
    mut params: ObjectTestParams,
    sender: &mpsc::Sender<Bytes>,
) {
    let mut best = 0;
    loop {
        let speed = measure_once(test, &params).await;
        let sum = speed.as_ref().map_or(0, ObjectSpeed::total_throughput);
        let line = speed.map_or_else(error_line, |speed| json_line(&speed));
        let keep_tuning =
            params.autotune && sum > best + best / 10 && params.concurrency < CONCURRENCY_MAX;
        if sender.send(line).await.is_err() || !keep_tuning {
            return;
        }
        best = sum;
        params.concurrency *= 2;
    }
}

/// Writes, reads and deletes the test objects, and returns the write and read throughput.
async fn measure_once(
    test: &SpeedTestRunner,
    params: &ObjectTestParams,
) -> Result<ObjectSpeed, String> {
    let cluster_state = &test.admin.node.cluster_state;
    let bucket = BucketId::from_random(getrandom::u64().map_err(|error| error.to_string())?);
    let name = bucket_name(bucket);
    let created = cluster_state.propose(Command::CreateBucket {
        name: name.clone(),
        id: bucket.as_u64(),
        created_ms: cluster_state.now().as_millis(),
        object_lock: false,
    });
    created.await.map_err(|error| error.to_string())?;
    let task = |written| Phase {
        bucket: bucket.as_u64(),
        size: params.size,
        concurrency: params.concurrency,
        duration: params.duration,
        written,
    };
    let writes = test
        .run_on_all::<routes::TestObjects>(params.duration, |_| task(None))
        .await;
    let written = |node: &NodeId| match writes.get(node) {
        Some(Ok(response)) => response.objects,
        _ => 0,
    };
    let read = |node: &NodeId| task(Some(written(node)));
    let reads = test
        .run_on_all::<routes::TestObjects>(params.duration, read)
        .await;
    let cleared = delete_bucket(&test.admin.node, bucket).await;
    cleared.map_err(|reason| format!("failed to delete the test bucket {name}: {reason}"))?;
    let mut failures = writes.values().map(|result| result.as_ref().err());
    if let Some(Some(reason)) = failures.next()
        && failures.all(|failure| failure.is_some())
    {
        return Err(reason.clone());
    }
    Ok(ObjectSpeed {
        version: release::VERSION.to_owned(),
        servers: test.nodes.len(),
        disks: test.admin.node.topology.handles().count(),
        size: params.size,
        concurrent: params.concurrency,
        put: rates(test, &writes, params.size),
        get: rates(test, &reads, params.size),
    })
}

fn rates(test: &SpeedTestRunner, results: &NodeResults, size: u64) -> ObjectRates {
    let servers = results.iter().map(|(node, result)| {
        let response = result.clone().unwrap_or_default();
        let count = response.objects;
        let duration = response.elapsed;
        NodeObjectRates {
            endpoint: test.address(node),
            throughput_per_sec: per_second(count * size, duration),
            objects_per_sec: per_second(count, duration),
            err: result.clone().err().unwrap_or_default(),
        }
    });
    let servers: Vec<NodeObjectRates> = servers.collect();
    ObjectRates {
        throughput_per_sec: servers.iter().map(|node| node.throughput_per_sec).sum(),
        objects_per_sec: servers.iter().map(|node| node.objects_per_sec).sum(),
        servers,
    }
}

/// Deletes a speed test's bucket and its objects.
pub(super) async fn delete_bucket(node: &LocalNode, bucket: BucketId) -> Result<(), String> {
    let (cluster_state, store, name) = (&node.cluster_state, &node.store, &bucket_name(bucket));
    let now = cluster_state.now();
    delete_objects(store, bucket, now)
        .await
        .map_err(|error| error.to_string())?;
    let deleted = maintenance::delete_bucket(cluster_state, store, name, bucket, now).await;
    deleted.map_err(|error| error.to_string())
}

async fn delete_objects(
    store: &Store,
    bucket: BucketId,
    now: types::Timestamp,
) -> Result<(), store::Error> {
    store.drain(bucket).await?;
    let list = ListRequest {
        bucket,
        prefix: String::new(),
        after: None,
        delimiter: None,
        max_entries: 1000,
    };
    let delete = DeleteParams {
        versioning: Versioning::Off,
        version: None,
        preconditions: Preconditions::Unconditional,
        now,
        bypass_governance: false,
        context: None,
    };
    loop {
        let page = store.list(&list).await?;
        if page.entries.is_empty() {
            return Ok(());
        }
        let keys = page.entries.iter().map(ListItem::name);
        let keys: Vec<ObjectKey> = keys
            .filter_map(|name| ObjectKey::parse(name).ok())
            .collect();
        let deletes = stream::iter(keys).map(|key| {
            let delete = &delete;
            async move { store.delete(bucket, &key, delete).await.map(drop) }
        });
        let deleted = deletes.buffer_unordered(DELETE_CONCURRENCY);
        deleted.try_collect::<()>().await?;
    }
}
