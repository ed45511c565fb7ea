//! The client workload and the history of its results.

use std::collections::HashMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use cluster_state::ClusterState;
use futures_util::StreamExt;
use parking_lot::Mutex;
use store::{
    Cause, CompleteParams, DeleteParams, Error, EtagPattern, ListItem, ListRequest, NewUpload,
    Preconditions, PutOutput, PutParams, PutPartParams, Store, Versioning, WriteError,
};
use tokio::time::{sleep, timeout};
use types::{BucketId, ByteRange, Etag, ObjectKey, StorageClass, Timestamp, VersionId};

use crate::linear::{ClientOp, Event, MAX_EVENTS, is_linearizable};
use crate::moves::Hazard;
use crate::net::{Net, Process};
use crate::rng::Rng;
use crate::versions::KnownVersions;
use crate::world::World;

/// How often a read is attempted if the version's data disappears between lookup and read.
const READ_ATTEMPTS_MAX: usize = 4;
/// One in this many bodies is too large to be stored inline.
const LARGE_BODY_ONE_IN: u64 = 10;
/// One in this many writes is a multipart upload.
const MULTIPART_ONE_IN: u64 = 7;
/// The page size of listings.
const PAGE_MAX: usize = 3;

pub(crate) fn now() -> Timestamp {
    Timestamp::from_millis(1_800_000_000_000)
}

pub(crate) fn key(number: usize) -> ObjectKey {
    ObjectKey::parse(&format!("key{number}")).unwrap()
}

/// Returns the object body that encodes `value`.
fn bytes_of(value: u64) -> Bytes {
    let repeated = if value.is_multiple_of(LARGE_BODY_ONE_IN) {
        17_000
    } else {
        4
    };
    value.to_le_bytes().repeat(repeated).into()
}

fn value_of(bytes: &[u8]) -> Result<u64, String> {
    let first = bytes
        .first_chunk()
        .ok_or("the body is empty or truncated")?;
    let value = u64::from_le_bytes(*first);
    if bytes_of(value) == bytes {
        Ok(value)
    } else {
        Err(format!("the body of value {value} is corrupt"))
    }
}

/// The operations and results of all clients, per key.
pub(crate) struct History {
    clock: AtomicU64,
    values: AtomicU64,
    keys: Vec<Mutex<Vec<Event>>>,
    /// The history of one user's secret key, which must be linearizable too.
    pub(crate) user: Mutex<Vec<Event>>,
    pub(crate) versions: Mutex<Vec<KnownVersions>>,
    /// Identifies the value behind a listed ETag.
    values_by_etag: Mutex<HashMap<Etag, u64>>,
}

impl History {
    pub(crate) fn new(keys: usize) -> Self {
        Self {
            clock: AtomicU64::new(1),
            values: AtomicU64::new(1),
            keys: (0..keys).map(|_| Mutex::default()).collect(),
            user: Mutex::default(),
            versions: Mutex::new(vec![KnownVersions::default(); keys]),
            values_by_etag: Mutex::default(),
        }
    }

    pub(crate) fn tick(&self) -> u64 {
        self.clock.fetch_add(1, Ordering::Relaxed)
    }

    /// Returns a unique value and its body.
    pub(crate) fn new_value(&self) -> (u64, Bytes) {
        let value = self.values.fetch_add(1, Ordering::Relaxed);
        let bytes = bytes_of(value);
        let etag = Etag::Md5(store::md5_of(&bytes));
        self.values_by_etag.lock().insert(etag, value);
        (value, bytes)
    }

    fn etag_condition(&self, value: u64) -> EtagPattern {
        let etag = Etag::Md5(store::md5_of(&bytes_of(value)));
        EtagPattern::OneOf(vec![etag.to_string()])
    }

    fn record(&self, key: usize, event: Event) {
        self.keys[key].lock().push(event);
    }

    fn is_full(&self, key: usize) -> bool {
        // Leave space for the reads of the final checks.
        self.keys[key].lock().len() >= MAX_EVENTS - 40
    }

    /// Checks that the history of each key is linearizable.
    pub(crate) fn check_linearizable(&self) -> Result<(), String> {
        for (key, events) in self.keys.iter().chain([&self.user]).enumerate() {
            let events = events.lock();
            if !is_linearizable(&events) {
                let lines = events.iter().map(|event| format!("\n    {event:?}"));
                return Err(format!(
                    "the history of key {key} is not linearizable:{}",
                    lines.collect::<String>()
                ));
            }
        }
        Ok(())
    }
}

/// A client connected to one node.
pub(crate) struct Client {
    pub(crate) world: Arc<World>,
    pub(crate) history: Arc<History>,
    pub(crate) cluster_state: Arc<ClusterState>,
    pub(crate) store: Arc<Store>,
    pub(crate) bucket: BucketId,
    process: Process,
    /// How long the client waits for a response.
    request_timeout: Duration,
}

fn into_store_error(error: WriteError<Infallible>) -> Error {
    match error {
        WriteError::Store(error) => error,
        WriteError::Body(never) => match never {},
    }
}

impl Client {
    /// Connects to a node. Returns `None` if the node is not serving.
    pub(crate) fn connect(
        world: &Arc<World>,
        history: &Arc<History>,
        node: usize,
        request_timeout: Duration,
    ) -> Option<Self> {
        let services = world.services(node)?;
        Some(Self {
            world: Arc::clone(world),
            history: Arc::clone(history),
            cluster_state: Arc::clone(&services.cluster_state),
            store: Arc::clone(&services.store),
            bucket: world.bucket(),
            process: services.process,
            request_timeout,
        })
    }

    /// Awaits a request. Returns `None` if it times out or the node is killed.
    pub(crate) async fn call<T>(&self, request: impl Future<Output = T>) -> Option<T> {
        let net: &Net = &self.world.net;
        tokio::select! {
            biased;
            () = net.wait_killed(self.process) => None,
            result = timeout(self.request_timeout, request) => result.ok(),
        }
    }

    /// Handles a failed or unanswered request, which is a violation in a run without faults.
    fn report_failure<T>(&self, request: &str, result: &Option<Result<T, Error>>) {
        let error = result.as_ref().and_then(|result| result.as_ref().err());
        let message = format!(
            "{request} failed at {:?}: {error:?}",
            self.world.net.elapsed()
        );
        tracing::debug!(node = self.process.node, message);
        let plan = &self.world.plan;
        let is_expected = match error {
            // Without parity, a move ends the lease of a staged write. The start and the
            // cancellation of a change of width renew all leases (decision 0106).
            Some(Error::Unavailable(Cause::FencedDuringCommit)) => {
                plan.geometry.parity() == 0 || plan.changes_width
            }
            // Staged shards cannot be committed in rows of another width.
            Some(Error::Unavailable(Cause::KeyRelocated)) => plan.changes_width,
            _ => false,
        };
        let may_fail = is_expected || plan.full_drives;
        if plan.has_hazard(Hazard::None) && !may_fail && !self.world.is_fault_free() {
            self.world
                .net
                .report_violation(format!("without any fault, {message}"));
        }
    }

    fn record(&self, key: usize, op: ClientOp, started: u64, ended: Option<u64>) {
        let end_tick = ended.unwrap_or(0);
        tracing::debug!(at = ?self.world.net.elapsed(), node = self.process.node, started, end_tick, "key{key}: {op:?}");
        self.world
            .net
            .trace_event(&[2, key as u64, started, end_tick]);
        self.history.record(key, Event { op, started, ended });
    }

    pub(crate) async fn put(
        &self,
        key: usize,
        precondition: Preconditions,
        bytes: Bytes,
    ) -> Result<PutOutput, Error> {
        let mut body = self.new_encryption(key).body(0, bytes);
        let put = PutParams {
            versioning: self.world.plan.versioning,
            preconditions: precondition,
            size: body.bytes.len() as u64,
            class: StorageClass::Standard,
            now: now(),
            context: None,
        };
        let name = self::key(key);
        let request = self.store.put(self.bucket, &name, &put, &mut body);
        request.await.map_err(into_store_error)
    }

    /// Like [`Self::put`], as a multipart upload with two parts.
    pub(crate) async fn upload(
        &self,
        key: usize,
        precondition: Preconditions,
        mut bytes: Bytes,
    ) -> Result<PutOutput, Error> {
        let name = self::key(key);
        let class = StorageClass::Standard;
        let now = now();
        let etag = Etag::Md5(store::md5_of(&bytes));
        let encryption = self.new_encryption(key);
        let new = NewUpload {
            metadata: encryption.metadata.clone(),
            class,
            now,
            is_internal: false,
        };
        let upload = self
            .store
            .multipart()
            .create(self.bucket, &name, &new)
            .await?;
        let mut parts = Vec::new();
        for (number, part) in [(1, bytes.split_to(9)), (2, bytes)] {
            let mut part = encryption.body(number, part);
            let put = PutPartParams {
                number,
                size: part.bytes.len() as u64,
                class,
                now,
            };
            let request =
                self.store
                    .multipart()
                    .put_part(self.bucket, &name, upload, &put, &mut part);
            let result = request.await.map_err(into_store_error);
            assert_upload_intact(result.as_ref().err());
            parts.push(result?);
        }
        let complete = CompleteParams {
            versioning: self.world.plan.versioning,
            preconditions: precondition,
            parts,
            etag,
            checksum: None,
            reserved_version: None,
            now,
            context: None,
        };
        let request = self
            .store
            .multipart()
            .complete(self.bucket, &name, upload, &complete);
        let result = request.await;
        assert_upload_intact(result.as_ref().err());
        result
    }

    /// Writes a new value, with a precondition selected by `mode`. `seen` is the value that this
    /// client last read.
    pub(crate) async fn write(&self, key: usize, mode: usize, seen: Option<u64>) {
        let started = self.history.tick();
        let (value, bytes) = self.history.new_value();
        let (op, precondition) = match (mode, seen) {
            (0 | 1, Some(old)) => (
                ClientOp::Swap(old, value),
                Preconditions::IfMatch(self.history.etag_condition(old)),
            ),
            (1..=4, _) => (
                ClientOp::PutIfAbsent(value),
                Preconditions::IfNoneMatch(EtagPattern::Any),
            ),
            _ => (ClientOp::Put(value), Preconditions::Unconditional),
        };
        let result = if value.is_multiple_of(MULTIPART_ONE_IN) {
            self.call(self.upload(key, precondition, bytes)).await
        } else {
            self.call(self.put(key, precondition, bytes)).await
        };
        let op = match (&result, op) {
            (Some(Err(Error::PreconditionFailed)), ClientOp::PutIfAbsent(_)) => {
                ClientOp::PutIfAbsentFailed
            }
            (Some(Err(Error::PreconditionFailed)), ClientOp::Swap(old, _)) => {
                ClientOp::SwapFailed(old)
            }
            (Some(Err(Error::NoSuchKey)), ClientOp::Swap(..)) => ClientOp::Get(None),
            (Some(Ok(written)), op) => {
                self.history.versions.lock()[key].record_write(written.version);
                op
            }
            (_, op) => {
                self.report_failure(&format!("{op:?} of key{key}"), &result);
                return self.record(key, op, started, None);
            }
        };
        self.record(key, op, started, Some(self.history.tick()));
    }

    /// Deletes a key or a version. Returns whether the deletion was acknowledged.
    pub(crate) async fn remove(&self, key: usize, version: Option<VersionId>) -> bool {
        let result = self.delete_if(key, version, Preconditions::Unconditional);
        let result = self.call(result).await;
        if result != Some(Ok(())) {
            self.report_failure("a deletion", &result);
        }
        result == Some(Ok(()))
    }

    pub(crate) async fn delete_if(
        &self,
        key: usize,
        version: Option<VersionId>,
        preconditions: Preconditions,
    ) -> Result<(), Error> {
        let delete = DeleteParams {
            versioning: self.world.plan.versioning,
            version,
            preconditions,
            now: now(),
            bypass_governance: false,
            context: None,
        };
        let name = self::key(key);
        self.store
            .delete(self.bucket, &name, &delete)
            .await
            .map(drop)
    }

    async fn delete(&self, key: usize) {
        let started = self.history.tick();
        let ended = self.remove(key, None).await.then(|| self.history.tick());
        self.record(key, ClientOp::Delete, started, ended);
    }

    /// Reads a key's value. The outer `None` means that the key was unavailable.
    pub(crate) async fn read(&self, key: usize) -> Result<Option<Option<u64>>, String> {
        let started = self.history.tick();
        let seen = match self.call(self.read_body(key, None)).await {
            Some(Ok(bytes)) => {
                Some(value_of(&bytes).map_err(|error| format!("key {key}: {error}"))?)
            }
            Some(Err(Error::NoSuchKey | Error::DeleteMarker { .. })) => None,
            Some(Err(Error::Damaged)) => {
                return Err(format!("read of key {key} found too few shards"));
            }
            result => {
                self.report_failure("a read", &result);
                return Ok(None);
            }
        };
        self.record(key, ClientOp::Get(seen), started, Some(self.history.tick()));
        Ok(Some(seen))
    }

    /// Reads the body of one version. See [`Self::read_tagged_body`] for the retries.
    pub(crate) async fn read_body(
        &self,
        key: usize,
        version: Option<VersionId>,
    ) -> Result<Vec<u8>, Error> {
        Ok(self.read_tagged_body(key, version).await?.1)
    }

    /// Reads the tags and the body of one version, retrying like the S3 handler: a version that is
    /// overwritten after the lookup loses its data, which is not corruption.
    pub(crate) async fn read_tagged_body(
        &self,
        key: usize,
        version: Option<VersionId>,
    ) -> Result<(Vec<(String, String)>, Vec<u8>), Error> {
        let name = self::key(key);
        let mut before = None;
        for attempt in 1.. {
            let found = match self.store.find(self.bucket, &name, version).await {
                // The record was removed before it could be read.
                Err(Error::Damaged) if attempt < READ_ATTEMPTS_MAX => continue,
                found => found?,
            };
            let seq = found.header.seq;
            let declared = (found.header.size, found.header.etag);
            let metadata = found.metadata.clone();
            let mut bytes = Vec::new();
            let mut chunks = std::pin::pin!(found.stream(ByteRange::full(u64::MAX)));
            let read = async {
                while let Some(chunk) = chunks.next().await {
                    bytes.extend_from_slice(&chunk?);
                }
                Ok(())
            };
            match read.await {
                Err(Error::Damaged) if before != Some(seq) && attempt < READ_ATTEMPTS_MAX => {
                    before = Some(seq);
                }
                read => {
                    read?;
                    let bytes = self.decrypt(key, &metadata, bytes);
                    let actual = (bytes.len() as u64, Etag::Md5(store::md5_of(&bytes)));
                    assert_eq!(
                        declared, actual,
                        "size and ETag of key {key} must match its body"
                    );
                    return Ok((metadata.tags.clone(), bytes));
                }
            }
        }
        unreachable!("the last try returns");
    }

    /// Lists all keys, recording each page as a read of the keys that it covers. Returns `false` if
    /// the listing was unavailable.
    pub(crate) async fn list(&self) -> Result<bool, String> {
        let mut after: Option<String> = None;
        loop {
            let started = self.history.tick();
            let request = ListRequest {
                bucket: self.bucket,
                prefix: String::new(),
                after: after.clone(),
                delimiter: None,
                max_entries: PAGE_MAX,
            };
            let Some(Ok(page)) = self.call_listing(self.store.list(&request)).await else {
                return Ok(false);
            };
            let ended = self.history.tick();
            tracing::debug!(started, "listed");
            let last = page.entries.last().map(|entry| entry.name().to_owned());
            for number in 0..self.history.keys.len() {
                let name = key(number).as_str().to_owned();
                let beyond = page.truncated && last.as_ref().is_none_or(|last| name > *last);
                if beyond || after.as_ref().is_some_and(|after| name <= *after) {
                    continue;
                }
                let mut listed = page.entries.iter().filter(|entry| entry.name() == name);
                let seen = listed
                    .next()
                    .map(|entry| self.listed_value(entry))
                    .transpose()?;
                if listed.next().is_some() {
                    return Err(format!("{name} is listed twice"));
                }
                if !self.history.is_full(number) {
                    self.record(number, ClientOp::Get(seen), started, Some(ended));
                }
            }
            if !page.truncated {
                return Ok(true);
            }
            after = last;
        }
    }

    /// Awaits a listing. One that presumed an undecidable record is not linearizable by design
    /// (decision 0033), and counts as unanswered.
    pub(crate) async fn call_listing<T>(
        &self,
        listing: impl Future<Output = Result<T, Error>>,
    ) -> Option<Result<T, Error>> {
        let before = self.store.counters().presumed_listings();
        let page = self.call(listing).await;
        if !matches!(page, Some(Ok(_))) {
            self.report_failure("a listing", &page);
        }
        page.filter(|_| self.store.counters().presumed_listings() == before)
    }

    fn listed_value(&self, entry: &ListItem) -> Result<u64, String> {
        let ListItem::Key(name, header) = entry else {
            return Err("a common prefix without a delimiter".to_owned());
        };
        let value = self
            .history
            .values_by_etag
            .lock()
            .get(&header.etag)
            .copied();
        value.ok_or_else(|| format!("{name} is listed with an unknown ETag"))
    }
}

/// Runs one client's random operations, each through a random node.
pub(crate) async fn run_client(
    world: Arc<World>,
    history: Arc<History>,
    mut rng: Rng,
) -> Result<(), String> {
    let keys = world.plan.keys;
    let nodes = world.plan.nodes;
    let mut seen = vec![None; keys];
    for _ in 0..world.plan.ops_per_client {
        sleep(rng.millis(0, world.plan.think_max_ms)).await;
        let request_timeout = if world.plan.has_hazard(Hazard::None) {
            10_000
        } else {
            rng.pick(&[200, 3_000, 60_000])
        };
        let node = rng.below(nodes);
        let key = rng.below(keys);
        let choice = rng.below(16);
        let request_timeout = Duration::from_millis(request_timeout);
        let Some(client) = Client::connect(&world, &history, node, request_timeout) else {
            continue;
        };
        if history.is_full(key) {
            continue;
        }
        match choice {
            0..=6 => client.write(key, choice, seen[key]).await,
            7..=8 => client.delete(key).await,
            9..=10 => drop(client.list().await?),
            11..=13 if world.plan.versioning == Versioning::Enabled => {
                client.prune_old_version(key, &mut rng).await?
            }
            15 if world.plan.encrypted => {
                client.call(client.rewrap(key)).await;
            }
            _ => {
                if let Some(value) = client.read(key).await? {
                    seen[key] = value;
                }
            }
        }
    }
    Ok(())
}

/// Fails if an upload or one of its acknowledged parts has vanished. Only its client closes it.
fn assert_upload_intact(error: Option<&Error>) {
    assert!(
        !matches!(error, Some(Error::NoSuchUpload | Error::InvalidPart(_))),
        "an open upload was lost: {error:?}"
    );
}
