//! The administrative workload: updating a user, creating and deleting a bucket under concurrent
//! writes, and enabling versioning.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;
use std::time::Duration;

use cluster_state::{Command, Credential, IdentityChange};
use store::{Preconditions, PutParams, Versioning};
use tokio::time::sleep;
use types::{StorageClass, VersionId};

use crate::clients::{Client, History, key, now};
use crate::linear::{ClientOp, Event};
use crate::mutants::Mutant;
use crate::rng::Rng;
use crate::world::World;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
const USER: &str = "user";
const TRANSIENT_BUCKET: &str = "fleeting";
const VERSIONED_BUCKET: &str = "keeping";
/// The number of operations per operator.
const OPS_PER_OPERATOR: usize = 8;

/// Returns a command whose bucket ID is reproducible, but differs for each name and attempt.
pub(crate) fn create_bucket(name: &str, attempt: u64) -> Command {
    Command::CreateBucket {
        name: name.to_owned(),
        id: BuildHasherDefault::<DefaultHasher>::new().hash_one((name, attempt)) >> 8,
        created_ms: 1,
        object_lock: false,
    }
}

impl Client {
    async fn change_user(&self) {
        let started = self.history.tick();
        let credential = Credential {
            access_key: USER.to_owned(),
            secret_key: started.to_string(),
        };
        let change = IdentityChange::SetUser {
            credential,
            enabled: true,
        };
        let result = self
            .call(
                self.cluster_state
                    .propose(Command::Identity { change, now_ms: 1 }),
            )
            .await;
        let ended = matches!(result, Some(Ok(_))).then(|| self.history.tick());
        let op = ClientOp::Put(started);
        self.history.user.lock().push(Event { op, started, ended });
    }

    /// Reads the user linearizably. Returns `false` if the read barrier fails.
    pub(crate) async fn read_user(&self) -> bool {
        let started = self.history.tick();
        let Some(Ok(())) = self.call(self.cluster_state.barrier()).await else {
            return false;
        };
        let state = self.cluster_state.view();
        let user = state.identities.users.get(USER);
        let op = ClientOp::Get(user.map(|user| user.credential.secret_key.parse().unwrap()));
        let ended = Some(self.history.tick());
        self.history.user.lock().push(Event { op, started, ended });
        true
    }

    /// Creates the bucket, deletes it, or stores an object in it for a while and checks that the
    /// bucket survives.
    async fn use_bucket(mut self, deletes: bool, rng: &mut Rng) -> Result<(), String> {
        let Some(bucket) = self
            .cluster_state
            .view()
            .buckets
            .get(TRANSIENT_BUCKET)
            .cloned()
        else {
            let create = create_bucket(TRANSIENT_BUCKET, self.history.tick());
            self.call(self.cluster_state.propose(create)).await;
            return Ok(());
        };
        self.bucket = bucket.id();
        if bucket.deleting || deletes {
            let delete = maintenance::delete_bucket(
                &self.cluster_state,
                &self.store,
                TRANSIENT_BUCKET,
                self.bucket,
                now(),
            );
            self.call(delete).await;
            return Ok(());
        }
        let guard = self.store.start_bucket_write(self.bucket);
        let (value, bytes) = self.history.new_value();
        let key = usize::try_from(value).unwrap();
        let written = self
            .call(self.put(key, Preconditions::Unconditional, bytes))
            .await
            .and_then(Result::ok);
        drop(guard);
        sleep(rng.millis(0, 1_000)).await;
        let newest = self
            .world
            .states
            .lock()
            .values()
            .next_back()
            .cloned()
            .unwrap();
        if written.is_some()
            && newest
                .buckets
                .get(TRANSIENT_BUCKET)
                .is_none_or(|now| now.id() != self.bucket)
        {
            return Err("a bucket was deleted with an object in it".to_owned());
        }
        self.remove(key, written.map(|written| written.version))
            .await;
        Ok(())
    }

    /// Deletes the bucket while a node is cut off from Raft, then writes through that node.
    async fn delete_with_stale_node(self, rng: &mut Rng) -> Result<(), String> {
        let world = Arc::clone(&self.world);
        let node = rng.below(self.world.plan.nodes);
        let Some(stale_client) = Self::connect(&world, &self.history, node, REQUEST_TIMEOUT) else {
            return Ok(());
        };
        tracing::debug!(at = ?world.net.elapsed(), node, "blocking Raft traffic");
        world.net.block_raft(node, Duration::from_secs(6));
        self.use_bucket(true, rng).await?;
        stale_client.use_bucket(false, rng).await
    }

    /// Creates a bucket and enables versioning while `stale_node` is cut off from Raft. Returns
    /// `None` unless every step is acknowledged.
    async fn enable_versioning(&self, stale_node: usize) -> Option<()> {
        self.call(
            self.cluster_state
                .propose(create_bucket(VERSIONED_BUCKET, 0)),
        )
        .await?
        .ok()?;
        self.world
            .net
            .block_raft(stale_node, Duration::from_secs(6));
        let name = VERSIONED_BUCKET.to_owned();
        let versioning = cluster_state::Versioning::Enabled;
        let enable = Command::SetVersioning { name, versioning };
        self.call(self.cluster_state.propose(enable)).await?.ok()?;
        if self.world.plan.mutant == Some(Mutant::VersioningWithoutSync) {
            return Some(());
        }
        self.call(maintenance::sync_leaseholders(
            &self.cluster_state,
            &self.store,
        ))
        .await?
        .ok()
    }

    /// Writes as a node that assumes versioning is off, and returns the resulting version ID.
    async fn put_as_unversioned(&self, number: usize) -> Option<VersionId> {
        let bucket = self
            .cluster_state
            .view()
            .buckets
            .get(VERSIONED_BUCKET)?
            .id();
        let key = key(number);
        let (_, mut bytes) = self.history.new_value();
        let put = PutParams {
            versioning: Versioning::Off,
            preconditions: Preconditions::Unconditional,
            size: bytes.len() as u64,
            class: StorageClass::Standard,
            now: now(),
            context: None,
        };
        let written = self.call(self.store.put(bucket, &key, &put, &mut bytes));
        Some(written.await?.ok()?.version)
    }
}

/// Checks that every write creates a version once versioning is acknowledged, even through a node
/// that missed the change.
pub(crate) async fn check_versioning_with_stale_node(
    world: Arc<World>,
    history: Arc<History>,
    mut rng: Rng,
) -> Result<(), String> {
    let stale_node = rng.below(world.plan.nodes);
    let nodes = [stale_node, (stale_node + 1) % world.plan.nodes];
    if let [Some(stale_client), Some(operator)] =
        nodes.map(|node| Client::connect(&world, &history, node, REQUEST_TIMEOUT))
        && operator.enable_versioning(stale_node).await.is_some()
    {
        for number in 0..OPS_PER_OPERATOR {
            if stale_client.put_as_unversioned(number).await == Some(VersionId::Null) {
                return Err("a write created a null version in a versioned bucket".to_owned());
            }
        }
    }
    Ok(())
}

/// Runs one operator's random operations.
pub(crate) async fn run_operator(
    world: Arc<World>,
    history: Arc<History>,
    mut rng: Rng,
) -> Result<(), String> {
    let plan = &world.plan;
    for _ in 0..OPS_PER_OPERATOR {
        sleep(rng.millis(
            0,
            plan.think_max_ms * plan.ops_per_client / OPS_PER_OPERATOR,
        ))
        .await;
        let node = rng.below(plan.nodes);
        let Some(client) = Client::connect(&world, &history, node, REQUEST_TIMEOUT) else {
            continue;
        };
        match rng.below(if plan.buckets { 10 } else { 2 }) {
            0 => client.change_user().await,
            1 => drop(client.read_user().await),
            2 if plan.faults.mirrors => client.delete_with_stale_node(&mut rng).await?,
            choice => client.use_bucket(choice > 4, &mut rng).await?,
        }
    }
    Ok(())
}
