//! The object lock workload, and its oracle: no protected version disappears or loses protection.
//!
//! The oracle relies only on acknowledged locks. A request that lifts a hold or bypasses GOVERNANCE
//! retention may take effect at any later time, so it voids that guarantee as soon as it is sent.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cluster_state::{BucketSetting, Command};
use parking_lot::Mutex;
use store::{ClusterClock, DeleteParams, Error, Preconditions, RetentionChange, Versioning};
use tokio::time::sleep;
use types::{
    BucketId, DefaultRetention, ObjectLock, ObjectLockConfig, Retention, RetentionMode,
    RetentionPeriod, Timestamp, VersionId,
};

use crate::clients::{Client, History, key, now};
use crate::mutants::Mutant;
use crate::net::{Net, Process};
use crate::rng::Rng;
use crate::world::World;

const BUCKET: &str = "locked";
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
/// The error of a wrong clock.
const YEAR: Duration = Duration::from_secs(365 * 24 * 3600);
/// Clients act on this many of the newest versions, so that their requests race.
const CONTENDED_VERSIONS: usize = 3;

/// Returns the true time, plus `ahead`.
fn time(net: &Net, ahead: Duration) -> Timestamp {
    let elapsed = u64::try_from((net.elapsed() + ahead).as_millis()).unwrap();
    Timestamp::from_millis(now().as_millis() + elapsed)
}

/// Stands in for the clocks that nodes gossip. That of the first node is a year ahead.
pub(crate) struct SimClock {
    net: Arc<Net>,
    node: usize,
    trusts_own: bool,
}

impl SimClock {
    pub(crate) fn new(world: &World, local: Process) -> Self {
        Self {
            net: Arc::clone(&world.net),
            node: local.node,
            trusts_own: world.plan.mutant == Some(Mutant::OwnClock),
        }
    }
}

impl ClusterClock for SimClock {
    fn majority_time(&self) -> Option<Timestamp> {
        if self.trusts_own && self.node == 0 {
            return Some(time(&self.net, YEAR));
        }
        let nodes = self.net.nodes();
        let live = (0..nodes).filter(|node| self.net.is_reachable(self.node, *node));
        (live.count() > nodes / 2).then(|| time(&self.net, Duration::ZERO))
    }
}

/// The protection of a version that requests have acknowledged.
#[derive(Debug, Clone, Copy, Default)]
struct Guarantees {
    compliance_until: Timestamp,
    governance_until: Timestamp,
    is_held: bool,
}

#[derive(Debug, Clone)]
struct Version {
    key: usize,
    id: VersionId,
    acknowledged: Guarantees,
    is_bypass_sent: bool,
    is_release_sent: bool,
}

impl Version {
    /// Returns whether a lock provides those of the `guarantees` that still apply at `now`.
    fn is_satisfied_by(&self, guarantees: Guarantees, lock: ObjectLock, now: Timestamp) -> bool {
        let is_retained = |mode, until| {
            let required = Retention { mode, until };
            until <= now
                || lock
                    .retention
                    .is_some_and(|retention| retention.extends(required))
        };
        is_retained(RetentionMode::Compliance, guarantees.compliance_until)
            && (self.is_bypass_sent
                || is_retained(RetentionMode::Governance, guarantees.governance_until))
            && (self.is_release_sent || !guarantees.is_held || lock.legal_hold == Some(true))
    }
}

pub(crate) struct LockWorkload {
    world: Arc<World>,
    history: Arc<History>,
    bucket: BucketId,
    default_retention: Option<DefaultRetention>,
    /// Keys in the slots of the main workload, whose leases the fault injection moves.
    keys: Vec<usize>,
    versions: Mutex<Vec<(Version, Bytes)>>,
}

impl LockWorkload {
    /// Creates the bucket, if the plan has object lock. Every other seed sets a default retention.
    pub(crate) async fn prepare(world: &Arc<World>, history: &Arc<History>) -> Option<Arc<Self>> {
        if !world.plan.object_lock {
            return None;
        }
        let default = DefaultRetention {
            mode: RetentionMode::Governance,
            period: RetentionPeriod::Days(1),
        };
        let default_retention = world.plan.seed.is_multiple_of(2).then_some(default);
        let name = || BUCKET.to_owned();
        let services = world.services(0).unwrap();
        let cluster_state = &services.cluster_state;
        for command in [
            Command::CreateBucket {
                name: name(),
                id: 2,
                created_ms: 1,
                object_lock: true,
            },
            Command::SetBucketSetting {
                name: name(),
                setting: BucketSetting::ObjectLock(ObjectLockConfig { default_retention }),
            },
        ] {
            cluster_state.propose(command).await.unwrap();
        }
        let synced = maintenance::sync_leaseholders(cluster_state, &services.store);
        synced.await.unwrap();
        let bucket = cluster_state.view().buckets[BUCKET].id();
        Some(Arc::new(Self {
            world: Arc::clone(world),
            history: Arc::clone(history),
            bucket,
            default_retention,
            keys: world.contended_keys(bucket),
            versions: Mutex::default(),
        }))
    }

    fn connect(&self, node: usize) -> Option<Client> {
        let mut client = Client::connect(&self.world, &self.history, node, REQUEST_TIMEOUT)?;
        client.bucket = self.bucket;
        Some(client)
    }

    fn now(&self) -> Timestamp {
        time(&self.world.net, Duration::ZERO)
    }

    fn version(&self, index: usize) -> Version {
        self.versions.lock()[index].0.clone()
    }

    fn update(&self, index: usize, change: impl FnOnce(&mut Version)) {
        change(&mut self.versions.lock()[index].0);
    }

    /// Runs one client's random operations.
    pub(crate) async fn run_client(self: Arc<Self>, mut rng: Rng) -> Result<(), String> {
        let plan = &self.world.plan;
        for _ in 0..plan.ops_per_client {
            sleep(rng.millis(0, plan.think_max_ms)).await;
            let Some(client) = self.connect(rng.below(plan.nodes)) else {
                continue;
            };
            let count = self.versions.lock().len();
            if count == 0 || rng.one_in(5) {
                self.write(&client, rng.pick(&self.keys)).await;
                continue;
            }
            let index = count - 1 - rng.below(count.min(CONTENDED_VERSIONS));
            match rng.below(8) {
                0..=2 => self.set_retention(&client, index, &mut rng).await,
                3 => self.set_legal_hold(&client, index, !rng.one_in(3)).await,
                4 => {
                    let Version {
                        key: number, id, ..
                    } = self.version(index);
                    let name = key(number);
                    let tags = vec![("a".to_owned(), "b".to_owned())];
                    let tagged = client
                        .store
                        .set_tags(self.bucket, &name, Some(id), tags, None);
                    client.call(tagged).await;
                }
                _ => self.delete(&client, index, rng.one_in(4)).await,
            }
            self.check(&client, index).await?;
        }
        Ok(())
    }

    async fn write(&self, client: &Client, key: usize) {
        let (_, bytes) = self.history.new_value();
        let put = client.put(key, Preconditions::Unconditional, bytes.clone());
        let Some(Ok(written)) = client.call(put).await else {
            return;
        };
        // A leaseholder that reaches no majority uses the sender's time, which is constant here.
        let default = self
            .default_retention
            .map(|retention| retention.starting_at(now()).until);
        let version = Version {
            key,
            id: written.version,
            acknowledged: Guarantees {
                governance_until: default.unwrap_or_default(),
                ..Guarantees::default()
            },
            is_bypass_sent: false,
            is_release_sent: false,
        };
        self.versions.lock().push((version, bytes));
    }

    /// Extends, shortens or removes a retention. Short ones expire during the run.
    async fn set_retention(&self, client: &Client, index: usize, rng: &mut Rng) {
        let length = rng.pick(&[1, 3, 10, 200_000]);
        let retention = Retention {
            mode: rng.pick(&[RetentionMode::Governance, RetentionMode::Compliance]),
            until: time(&self.world.net, Duration::from_secs(length)),
        };
        let change = RetentionChange {
            retention: (!rng.one_in(5)).then_some(retention),
            bypass_governance: rng.one_in(4),
        };
        self.update(index, |version| {
            version.is_bypass_sent |= change.bypass_governance
        });
        let version = self.version(index);
        let name = key(version.key);
        let id = Some(version.id);
        let request = client
            .store
            .set_retention(self.bucket, &name, id, change, None);
        if let (Some(Ok(_)), Some(retention)) = (client.call(request).await, change.retention) {
            self.update(index, |version| {
                let until = match retention.mode {
                    RetentionMode::Governance => &mut version.acknowledged.governance_until,
                    RetentionMode::Compliance => &mut version.acknowledged.compliance_until,
                };
                *until = retention.until.max(*until);
            });
        }
    }

    async fn set_legal_hold(&self, client: &Client, index: usize, is_on: bool) {
        self.update(index, |version| version.is_release_sent |= !is_on);
        let version = self.version(index);
        let name = key(version.key);
        let id = Some(version.id);
        let request = client
            .store
            .set_legal_hold(self.bucket, &name, id, is_on, None);
        if let Some(Ok(_)) = client.call(request).await {
            self.update(index, |version| version.acknowledged.is_held |= is_on);
        }
    }

    /// Deletes a version, as a node with a wrong clock and a stale view of the bucket.
    async fn delete(&self, client: &Client, index: usize, bypass_governance: bool) {
        self.update(index, |version| version.is_bypass_sent |= bypass_governance);
        let version = self.version(index);
        let delete = DeleteParams {
            versioning: Versioning::Off,
            version: Some(version.id),
            preconditions: Preconditions::Unconditional,
            now: time(&self.world.net, YEAR),
            bypass_governance,
            context: None,
        };
        let name = key(version.key);
        let request = client.store.delete(self.bucket, &name, &delete);
        client.call(request).await;
    }

    /// Checks a version's lock against the guarantees from before the read. Returns whether the
    /// version exists, or `None` if it is unavailable.
    async fn check(&self, client: &Client, index: usize) -> Result<Option<bool>, String> {
        let before = self.version(index);
        let name = key(before.key);
        let found = client.store.find(self.bucket, &name, Some(before.id));
        let lock = match client.call(found).await {
            Some(Ok(found)) => Some(found.metadata.lock),
            Some(Err(Error::NoSuchKey | Error::NoSuchVersion)) => None,
            _ => return Ok(None),
        };
        let after = self.version(index);
        let now = self.now();
        if after.is_satisfied_by(before.acknowledged, lock.unwrap_or_default(), now) {
            Ok(Some(lock.is_some()))
        } else {
            Err(format!(
                "a protected version has the lock {lock:?} at {now:?}: {before:?}"
            ))
        }
    }

    /// Checks the lock and the content of every version, after all faults have ended.
    pub(crate) async fn check_all(&self) -> Result<(), String> {
        let client = self.connect(0).ok_or("the first node is not serving")?;
        let versions = self.versions.lock().clone();
        for (index, (version, bytes)) in versions.into_iter().enumerate() {
            let exists = self.check(&client, index).await?;
            if exists.ok_or_else(|| format!("{version:?} is unavailable"))?
                && client.read_body(version.key, Some(version.id)).await != Ok(bytes.to_vec())
            {
                return Err(format!("the content of {version:?} is lost"));
            }
        }
        Ok(())
    }
}
