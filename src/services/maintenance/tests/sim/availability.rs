//! Clients that never retry, and the oracle that requires their keys to stay available.
//!
//! Each key has one writer, so its possible states form a sequence. A response must match the last
//! state that was acknowledged or observed, or a later one.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::try_join_all;
use parking_lot::Mutex;
use store::{
    DeleteParams, Error, INLINE_MAX, ListItem, ListRequest, ListedVersion, Preconditions,
    Versioning, VersionsRequest,
};
use tokio::time::sleep;
use types::{Etag, RecordHeader, RecordKind, VersionId};

use crate::clients::{Client, History, key as key_name, now};
use crate::node_loss::WriteEvent;
use crate::rng::Rng;
use crate::world::World;

/// Longer than the store's own deadlines, so that a failure reports the store's error.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
const NO_RESPONSE: Error = Error::Unavailable(store::Cause::LeaseholderUnreachable);
/// The most reads that race with the writers.
const CONCURRENT_READS_MAX: usize = 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Layout {
    Inline,
    Sharded,
    Multipart,
}

#[derive(Debug, Clone, Copy)]
enum Operation {
    Put(Layout, u64),
    SetTag(u64),
    Rewrap,
    Delete,
    DeleteVersion(VersionId, Etag),
}

fn make_body(layout: Layout, value: u64) -> Bytes {
    let words = match layout {
        Layout::Sharded => usize::try_from(INLINE_MAX).unwrap() / 8 + 1,
        // Above 8 KiB, an inline object keeps the geometry of its storage class.
        Layout::Inline if !value.is_multiple_of(4) => 1100,
        Layout::Inline | Layout::Multipart => 8,
    };
    value.to_le_bytes().repeat(words).into()
}

fn make_tags(value: u64) -> Vec<(String, String)> {
    vec![("tag".to_owned(), value.to_string())]
}

fn etag_of(body: &[u8]) -> Etag {
    Etag::Md5(store::md5_of(body))
}

#[derive(Clone, PartialEq, Eq)]
struct Object {
    etag: Etag,
    tags: Vec<(String, String)>,
}

impl std::fmt::Debug for Object {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} {:?}", self.etag, self.tags)
    }
}

/// The versions of a key, newest first. `None` is a delete marker.
#[derive(Debug, Clone, Default)]
struct KeyState(Vec<Option<Object>>);

impl KeyState {
    fn current(&self) -> Option<Object> {
        self.0.first().cloned().flatten()
    }

    fn apply(&mut self, operation: Operation, versioning: Versioning) {
        let versions = &mut self.0;
        if matches!(operation, Operation::Put(..) | Operation::Delete)
            && versioning != Versioning::Enabled
        {
            versions.clear();
        }
        match operation {
            Operation::Put(layout, value) => {
                let etag = etag_of(&make_body(layout, value));
                let tags = Vec::new();
                versions.insert(0, Some(Object { etag, tags }));
            }
            Operation::SetTag(value) => {
                if let Some(Some(current)) = versions.first_mut() {
                    current.tags = make_tags(value);
                }
            }
            Operation::Delete if versioning != Versioning::Off => versions.insert(0, None),
            Operation::DeleteVersion(_, etag) => {
                versions
                    .retain(|version| version.as_ref().is_none_or(|version| version.etag != etag));
            }
            Operation::Delete | Operation::Rewrap => {}
        }
    }
}

struct KeyModel {
    /// Every state that the key may have had, oldest first.
    states: Vec<KeyState>,
    /// The index of the newest state that was acknowledged or observed.
    floor: usize,
    /// Acknowledged versions that no operation has tried to delete.
    versions: Vec<(VersionId, Etag)>,
}

/// The clients of a simulation and the expected state of their keys.
pub(crate) struct Workload {
    world: Arc<World>,
    history: Arc<History>,
    keys: Vec<Mutex<KeyModel>>,
    rng: Mutex<Rng>,
    winding_down: AtomicBool,
    /// The nodes that clients connect to.
    nodes: Mutex<Vec<usize>>,
}

impl Workload {
    pub(crate) fn new(world: &Arc<World>) -> Arc<Self> {
        let absent = || KeyModel {
            states: vec![KeyState::default()],
            floor: 0,
            versions: Vec::new(),
        };
        Arc::new(Self {
            world: Arc::clone(world),
            history: Arc::new(History::new(0)),
            keys: (0..world.plan.keys).map(|_| Mutex::new(absent())).collect(),
            rng: Mutex::new(Rng::new(world.plan.seed, 43)),
            winding_down: AtomicBool::new(false),
            nodes: Mutex::new((0..world.plan.nodes).collect()),
        })
    }

    fn random_below(&self, bound: usize) -> usize {
        self.rng.lock().below(bound)
    }

    /// Sends later requests only through these nodes.
    pub(crate) fn use_nodes(&self, nodes: &[usize]) {
        *self.nodes.lock() = nodes.to_vec();
    }

    /// Connects to a random running node.
    fn connect(&self) -> Result<Client, Error> {
        let mut serving = self.world.serving();
        serving.retain(|services| self.nodes.lock().contains(&services.process.node));
        let node = serving
            .get(self.random_below(serving.len()))
            .ok_or(NO_RESPONSE)?;
        Client::connect(
            &self.world,
            &self.history,
            node.process.node,
            REQUEST_TIMEOUT,
        )
        .ok_or(NO_RESPONSE)
    }

    /// Stops most writers after their current request, because a later write can hide a blocked
    /// key. The others write on while the loss is still undetected.
    pub(crate) fn wind_down(&self) {
        self.winding_down.store(true, Ordering::Relaxed);
    }

    /// Modifies one key repeatedly, and stops at the first error.
    pub(crate) async fn run_writer(self: Arc<Self>, key: usize) {
        for _ in 0..self.world.plan.ops_per_client {
            let pause = self.rng.lock().millis(1, 10);
            sleep(pause).await;
            let stops = self.winding_down.load(Ordering::Relaxed) && !key.is_multiple_of(4);
            if stops || self.write(key, self.choose_operation(key)).await.is_err() {
                return;
            }
            self.world.net.publish(WriteEvent::Acknowledged);
        }
    }

    /// Reads beside the writers: a value that was returned must survive like an acknowledged one.
    pub(crate) async fn run_reader(self: Arc<Self>) {
        for _ in 0..CONCURRENT_READS_MAX {
            sleep(Duration::from_millis(5)).await;
            let key = self.random_below(self.keys.len());
            let floor = self.keys[key].lock().floor;
            if let Ok(seen) = self.head(key).await
                && let Err(error) = self.observe_since(floor, key, "HEAD", &seen, KeyState::current)
            {
                self.world.net.report_violation(error);
            }
        }
    }

    fn choose_put(&self) -> Operation {
        use Layout::{Inline, Multipart, Sharded};
        let layout = self.rng.lock().pick(&[Inline, Inline, Sharded, Multipart]);
        Operation::Put(layout, self.history.tick())
    }

    fn choose_operation(&self, key: usize) -> Operation {
        let mut model = self.keys[key].lock();
        let exists = model.states[model.floor].current().is_some();
        match self.random_below(10) {
            0 | 1 if exists => Operation::SetTag(self.history.tick()),
            2 if exists && self.world.plan.encrypted => Operation::Rewrap,
            3 if exists => Operation::Delete,
            4 | 5 if !model.versions.is_empty() => {
                let index = self.random_below(model.versions.len());
                let (version, etag) = model.versions.swap_remove(index);
                Operation::DeleteVersion(version, etag)
            }
            _ => self.choose_put(),
        }
    }

    /// Sends one write. If it fails, the states before and after it both remain possible.
    async fn write(&self, key: usize, operation: Operation) -> Result<(), String> {
        let describe = |error| format!("{operation:?} of key{key} failed: {error}");
        let client = self.connect().map_err(describe)?;
        let first_outcome = {
            let mut model = self.keys[key].lock();
            let first_outcome = model.states.len();
            for index in model.floor..first_outcome {
                let mut state = model.states[index].clone();
                state.apply(operation, self.world.plan.versioning);
                model.states.push(state);
            }
            first_outcome
        };
        tracing::debug!(at = ?self.world.net.elapsed(), ?operation, "key{key} request");
        let result = client.call(self.send(&client, key, operation)).await;
        tracing::debug!(at = ?self.world.net.elapsed(), ?operation, ?result, "key{key} response");
        result.unwrap_or(Err(NO_RESPONSE)).map_err(describe)?;
        self.keys[key].lock().floor = first_outcome;
        Ok(())
    }

    async fn send(&self, client: &Client, key: usize, operation: Operation) -> Result<(), Error> {
        let name = key_name(key);
        let versioning = self.world.plan.versioning;
        let version = match operation {
            Operation::Put(layout, value) => {
                let body = make_body(layout, value);
                let written = match layout {
                    Layout::Multipart => {
                        client
                            .upload(key, Preconditions::Unconditional, body)
                            .await?
                    }
                    _ => client.put(key, Preconditions::Unconditional, body).await?,
                };
                if versioning == Versioning::Enabled {
                    self.keys[key]
                        .lock()
                        .versions
                        .push((written.version, written.etag));
                }
                return Ok(());
            }
            Operation::SetTag(value) => {
                let tagged =
                    client
                        .store
                        .set_tags(client.bucket, &name, None, make_tags(value), None);
                return tagged.await.map(drop);
            }
            Operation::Rewrap => return client.rewrap(key).await,
            Operation::Delete => None,
            Operation::DeleteVersion(version, _) => Some(version),
        };
        let delete = DeleteParams {
            versioning,
            version,
            preconditions: Preconditions::Unconditional,
            now: now(),
            bypass_governance: false,
            context: None,
        };
        client
            .store
            .delete(client.bucket, &name, &delete)
            .await
            .map(drop)
    }

    async fn head(&self, key: usize) -> Result<Option<Object>, Error> {
        let client = self.connect()?;
        let name = key_name(key);
        let found = client.call(client.store.find(client.bucket, &name, None));
        match found.await.ok_or(NO_RESPONSE)? {
            Ok(found) => Ok(Some(Object {
                etag: found.header.etag,
                tags: found.metadata.tags.clone(),
            })),
            Err(Error::NoSuchKey | Error::DeleteMarker { .. }) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Reads the tags and the body of a version with a single request.
    ///
    /// Separate requests could see different objects, if an interrupted write completed in between.
    async fn get(&self, key: usize, version: Option<VersionId>) -> Result<Option<Object>, String> {
        let read = async {
            let client = self.connect()?;
            let read = client.call(client.read_tagged_body(key, version));
            match read.await.ok_or(NO_RESPONSE)? {
                Ok((tags, body)) => Ok(Some(Object {
                    etag: etag_of(&body),
                    tags,
                })),
                Err(Error::NoSuchKey | Error::DeleteMarker { .. }) => Ok(None),
                Err(error) => Err(error),
            }
        };
        read.await.map_err(|error: Error| {
            format!("GET of key{key}, version {version:?}, failed: {error}")
        })
    }

    /// Checks a response against the states from `floor` on, and rules out those before the match.
    fn observe_since<T: PartialEq + std::fmt::Debug>(
        &self,
        floor: usize,
        key: usize,
        request: &str,
        seen: &T,
        view: impl Fn(&KeyState) -> T,
    ) -> Result<(), String> {
        let mut model = self.keys[key].lock();
        let allowed: Vec<T> = model.states[floor..].iter().map(view).collect();
        let Some(offset) = allowed.iter().position(|state| state == seen) else {
            return Err(format!(
                "{request} returned {seen:?} for key{key}, expected one of {allowed:?}"
            ));
        };
        model.floor = model.floor.max(floor + offset);
        Ok(())
    }

    /// Checks a response to a request that did not overlap with a write.
    fn observe<T: PartialEq + std::fmt::Debug>(
        &self,
        key: usize,
        request: &str,
        seen: &T,
        view: impl Fn(&KeyState) -> T,
    ) -> Result<(), String> {
        let floor = self.keys[key].lock().floor;
        self.observe_since(floor, key, request, seen, view)
    }

    /// Requires that all keys can be read and listed, and those in `written` can be tagged,
    /// overwritten and deleted. Every request must succeed at its first attempt.
    pub(crate) async fn check_availability(&self, written: Range<usize>) -> Result<(), String> {
        // The first request for a key has to resolve its interrupted write, so the order varies.
        let first = self.random_below(4);
        for step in first..first + 4 {
            match step % 4 {
                0 => drop(try_join_all((0..self.keys.len()).map(|key| self.check_get(key))).await?),
                1 => self.check_listing().await?,
                2 => self.check_versions().await?,
                _ => drop(try_join_all(written.clone().map(|key| self.check_writes(key))).await?),
            }
        }
        Ok(())
    }

    async fn check_get(&self, key: usize) -> Result<(), String> {
        self.observe(key, "GET", &self.get(key, None).await?, KeyState::current)
    }

    async fn check_writes(&self, key: usize) -> Result<(), String> {
        let mut operations = [
            Operation::SetTag(self.history.tick()),
            Operation::Delete,
            self.choose_put(),
        ];
        operations.rotate_left(self.random_below(3));
        for operation in operations {
            let exists = {
                let model = self.keys[key].lock();
                model.states[model.floor..]
                    .iter()
                    .all(|state| state.current().is_some())
            };
            if exists || !matches!(operation, Operation::SetTag(_)) {
                self.write(key, operation).await?;
                self.check_get(key).await?;
            }
        }
        Ok(())
    }

    fn list_request(&self) -> ListRequest {
        ListRequest {
            bucket: self.world.bucket(),
            prefix: String::new(),
            after: None,
            delimiter: None,
            max_entries: 1_000,
        }
    }

    async fn check_listing(&self) -> Result<(), String> {
        let describe = |error| format!("LIST failed: {error}");
        let client = self.connect().map_err(describe)?;
        let request = self.list_request();
        let page = client.call_listing(client.store.list(&request)).await;
        let page = page.unwrap_or(Err(NO_RESPONSE)).map_err(describe)?;
        for key in 0..self.keys.len() {
            let seen = page.entries.iter().find_map(|entry| match entry {
                ListItem::Key(_, header) if entry.name() == key_name(key).as_str() => {
                    Some(header.etag)
                }
                _ => None,
            });
            self.observe(key, "LIST", &seen, |state| Some(state.current()?.etag))?;
        }
        Ok(())
    }

    /// Lists all versions and reads each of them.
    async fn check_versions(&self) -> Result<(), String> {
        let describe = |error| format!("LIST of versions failed: {error}");
        let client = self.connect().map_err(describe)?;
        let request = VersionsRequest {
            keys: self.list_request(),
            after_version: None,
        };
        let page = client
            .call_listing(client.store.list_versions(&request))
            .await;
        let page = page.unwrap_or(Err(NO_RESPONSE)).map_err(describe)?;
        let checks = (0..self.keys.len()).map(|number| {
            let headers = page.entries.iter().filter_map(|entry| match entry {
                ListedVersion::Version { key, header, .. }
                    if **key == *key_name(number).as_str() =>
                {
                    Some(*header)
                }
                _ => None,
            });
            self.check_history(number, headers.collect())
        });
        try_join_all(checks).await.map(drop)
    }

    async fn check_history(&self, key: usize, listed: Vec<RecordHeader>) -> Result<(), String> {
        let mut seen = Vec::new();
        for header in listed {
            seen.push(match header.kind {
                RecordKind::DeleteMarker => None,
                _ => self.get(key, Some(header.version)).await?,
            });
        }
        self.observe(key, "LIST of versions", &seen, |state| state.0.clone())
    }
}
