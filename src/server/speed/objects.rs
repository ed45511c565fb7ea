//! How fast objects are written and read, in a bucket of their own.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use admin::Course;
use bytes::Bytes;
use futures_util::future::join_all;
use futures_util::{StreamExt, TryStreamExt, stream};
use ledger::Command;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use store::{
    Body, Delete, Expect, ListRequest, Listed, Properties, Put, Store, Versioning, WriteError,
};
use tokio::sync::mpsc;
use tokio::time::Instant;
use types::{BucketId, ByteRange, NodeId, ObjectKey, StorageClass, Timestamp};

use super::{Leg, Race, error, per_second, say};
use crate::cluster::clock_ms;

/// Objects under way at once in one node, at most.
const RUNNERS_MAX: usize = 256;
/// What objects are filled with.
const BLOCK_LEN: usize = 1 << 20;
/// Objects deleted at once.
const DELETES_AT_ONCE: usize = 32;

/// What one node does for as long as a course says.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Lap {
    bucket: u64,
    course: Course,
    /// How many objects there are to read. Without it they are written.
    written: Option<u64>,
}

/// What a node got done: objects, and how long that took in microseconds.
type Pace = (u64, u64);
type Paces = BTreeMap<NodeId, Result<Pace, String>>;

fn key(node: NodeId, number: u64) -> Result<ObjectKey, String> {
    let key = ObjectKey::parse(&format!("{}/{number}", node.as_u64()));
    key.map_err(|error| error.to_string())
}

/// Does one lap on this node.
pub(super) async fn run(store: &Store, me: NodeId, lap: &Lap) -> Result<Pace, String> {
    let bucket = BucketId::from_u64(lap.bucket);
    let (began, next, done) = (Instant::now(), AtomicU64::new(0), AtomicU64::new(0));
    // What is all alike might be stored faster somewhere.
    let mut block = vec![0; BLOCK_LEN];
    getrandom::fill(&mut block).map_err(|error| error.to_string())?;
    let body = Filler {
        block: block.into(),
        left: lap.course.size,
    };
    let runner = async || {
        while began.elapsed() < lap.course.time {
            let number = next.fetch_add(1, Ordering::Relaxed);
            match lap.written {
                None => write(store, bucket, &key(me, number)?, body.clone()).await?,
                Some(0) => return Err("nothing was written there".to_owned()),
                Some(written) => read(store, bucket, &key(me, number % written)?).await?,
            }
            done.fetch_add(1, Ordering::Relaxed);
        }
        Ok::<_, String>(())
    };
    let runners = (0..lap.course.at_once).map(|_| runner());
    let ended: Result<Vec<()>, String> = join_all(runners).await.into_iter().collect();
    ended?;
    let took = u64::try_from(began.elapsed().as_micros()).unwrap_or(u64::MAX);
    Ok((done.load(Ordering::Relaxed), took))
}

/// A block again and again, as long as an object is to be: its size costs no memory.
#[derive(Clone)]
struct Filler {
    block: Bytes,
    left: u64,
}

impl Body for Filler {
    type Error = Infallible;

    async fn next(&mut self) -> Result<Option<Bytes>, Infallible> {
        let len = usize::try_from(self.left).unwrap_or(usize::MAX);
        let len = len.min(self.block.len());
        self.left -= len as u64;
        Ok((len > 0).then(|| self.block.slice(..len)))
    }

    fn finish(&mut self, _: [u8; 16]) -> Result<Properties, Infallible> {
        Ok(Properties::default())
    }
}

async fn write(
    store: &Store,
    bucket: BucketId,
    key: &ObjectKey,
    mut body: Filler,
) -> Result<(), String> {
    let put = Put {
        versioning: Versioning::Off,
        expect: Expect::Anything,
        size: body.left,
        class: StorageClass::Standard,
        now: Timestamp::from_millis(clock_ms()),
    };
    match store.put(bucket, key, &put, &mut body).await {
        Ok(_) => Ok(()),
        Err(WriteError::Store(error)) => Err(error.to_string()),
        Err(WriteError::Body(never)) => match never {},
    }
}

async fn read(store: &Store, bucket: BucketId, key: &ObjectKey) -> Result<(), String> {
    let found = store.find(bucket, key, None).await;
    let found = found.map_err(|error| error.to_string())?;
    let range = ByteRange::whole(found.head.size);
    let read = found.stream(range).try_for_each(async |_| Ok(()));
    read.await.map_err(|error| error.to_string())
}

/// Tells how fast it is, again and again with more at once as long as that is faster, if this is wanted.
pub(super) async fn measure(race: &Race, mut course: Course, tell: &mpsc::Sender<Bytes>) {
    let mut best = 0;
    loop {
        let speed = measure_once(race, &course).await;
        let speed = speed.unwrap_or_else(|why| error(&why));
        let rate = |of: &str| speed[of]["throughputPerSec"].as_u64().unwrap_or(0);
        let sum = rate("PUTStats") + rate("GETStats");
        let goes_on = course.tune && sum > best + best / 10 && course.at_once < RUNNERS_MAX;
        if !say(tell, speed).await || !goes_on {
            return;
        }
        (best, course.at_once) = (sum, course.at_once * 2);
    }
}

/// Writes, reads, takes away what it wrote, and says how fast the first two were.
async fn measure_once(race: &Race, course: &Course) -> Result<Value, String> {
    let ledger = &race.node.ledger;
    let name = format!("speedtest-{:016x}", getrandom::u64().unwrap_or_default());
    let create = Command::CreateBucket {
        name: name.clone(),
        created_ms: clock_ms(),
    };
    let created = ledger.propose(create).await;
    created.map_err(|error| error.to_string())?;
    let bucket = ledger.view().buckets.get(&name).map(ledger::Bucket::id);
    let bucket = bucket.ok_or("the bucket for it is gone")?;
    let leg = |written| {
        Leg::Objects(Lap {
            bucket: bucket.as_u64(),
            course: course.clone(),
            written,
        })
    };
    let writes: Paces = race.all(course.time, |_| leg(None)).await;
    let written = |node: &NodeId| match writes.get(node) {
        Some(Ok((objects, _))) => *objects,
        _ => 0,
    };
    let reads: Paces = race.all(course.time, |node| leg(Some(written(node)))).await;
    let cleared = clear(race, &name, bucket).await;
    cleared.map_err(|why| format!("the bucket {name} is still there: {why}"))?;
    let mut failures = writes.values().map(|pace| pace.as_ref().err());
    if let Some(Some(why)) = failures.next()
        && failures.all(|failure| failure.is_some())
    {
        return Err(why.clone());
    }
    Ok(json!({
        "version": env!("CARGO_PKG_VERSION"),
        "servers": race.nodes.len(),
        "disks": race.node.formed.seats().count(),
        "size": course.size,
        "concurrent": course.at_once,
        "PUTStats": stats(race, &writes, course.size),
        "GETStats": stats(race, &reads, course.size),
    }))
}

fn stats(race: &Race, paces: &Paces, size: u64) -> Value {
    let (mut bytes, mut objects) = (0, 0);
    let servers = paces.iter().map(|(node, pace)| {
        let (count, micros) = pace.as_ref().map_or((0, 1), |pace| *pace);
        let took = Duration::from_micros(micros);
        let (speed, rate) = (per_second(count * size, took), per_second(count, took));
        (bytes, objects) = (bytes + speed, objects + rate);
        json!({
            "endpoint": race.nodes.get(node),
            "throughputPerSec": speed,
            "objectsPerSec": rate,
            "err": pace.as_ref().err().map_or("", String::as_str),
        })
    });
    let servers: Vec<Value> = servers.collect();
    json!({ "throughputPerSec": bytes, "objectsPerSec": objects, "servers": servers })
}

/// Deletes a bucket and all that is in it.
async fn clear(race: &Race, name: &str, bucket: BucketId) -> Result<(), String> {
    let (ledger, store) = (&race.node.ledger, &race.node.store);
    empty(store, bucket)
        .await
        .map_err(|error| error.to_string())?;
    let now = Timestamp::from_millis(clock_ms());
    let deleted = upkeep::delete_bucket(ledger, store, name, bucket, now).await;
    deleted.map_err(|error| error.to_string())
}

async fn empty(store: &Store, bucket: BucketId) -> Result<(), store::Error> {
    store.drain(bucket).await?;
    let list = ListRequest {
        bucket,
        prefix: String::new(),
        after: None,
        delimiter: None,
        entries_max: 1000,
    };
    let delete = Delete {
        versioning: Versioning::Off,
        version: None,
        expect: Expect::Anything,
        now: Timestamp::from_millis(clock_ms()),
    };
    loop {
        let page = store.list(&list).await?;
        if page.entries.is_empty() {
            return Ok(());
        }
        let keys = page.entries.iter().map(Listed::name);
        let keys: Vec<ObjectKey> = keys
            .filter_map(|name| ObjectKey::parse(name).ok())
            .collect();
        let deletes = stream::iter(keys).map(|key| {
            let delete = &delete;
            async move { store.delete(bucket, &key, delete).await.map(drop) }
        });
        let deleted = deletes.buffer_unordered(DELETES_AT_ONCE);
        deleted.try_collect::<()>().await?;
    }
}
