//! What operators do: they change a user, make and delete a bucket into which others write, and have one keep versions.

use std::sync::Arc;
use std::time::Duration;

use ledger::{Command, Credential, IdentityChange};
use store::{Expect, Put, Versioning};
use tokio::time::sleep;
use types::{StorageClass, VersionId};

use crate::chance::Chance;
use crate::clients::{Client, History, key, now};
use crate::linear::{Act, Event};
use crate::mutants::Mutant;
use crate::world::World;

const PATIENCE: Duration = Duration::from_secs(20);
const USER: &str = "user";
const FLEETING: &str = "fleeting";
const KEEPING: &str = "keeping";
/// What each operator does.
const ACTS: usize = 8;

pub(crate) fn create(name: &str) -> Command {
    Command::CreateBucket {
        name: name.to_owned(),
        created_ms: 1,
    }
}

impl Client {
    async fn change_user(&self) {
        let begun = self.history.tick();
        let credential = Credential {
            access_key: USER.to_owned(),
            secret_key: begun.to_string(),
        };
        let change = IdentityChange::SetUser {
            credential,
            enabled: true,
        };
        let told = self
            .hear(self.ledger.propose(Command::Identity { change, now_ms: 1 }))
            .await;
        let ended = matches!(told, Some(Ok(_))).then(|| self.history.tick());
        let act = Act::Put(begun);
        self.history.user.lock().push(Event { act, begun, ended });
    }

    /// `false` if the node cannot tell that it knows the newest.
    pub(crate) async fn look_at_user(&self) -> bool {
        let begun = self.history.tick();
        let Some(Ok(())) = self.hear(self.ledger.barrier()).await else {
            return false;
        };
        let state = self.ledger.view();
        let user = state.identities.users.get(USER);
        let act = Act::Get(user.map(|user| user.credential.secret_key.parse().unwrap()));
        let ended = Some(self.history.tick());
        self.history.user.lock().push(Event { act, begun, ended });
        true
    }

    /// Makes the bucket, deletes it, or keeps an object there for a while: so long the bucket must stay.
    async fn use_bucket(mut self, deletes: bool, chance: &mut Chance) -> Result<(), String> {
        let Some(bucket) = self.ledger.view().buckets.get(FLEETING).cloned() else {
            self.hear(self.ledger.propose(create(FLEETING))).await;
            return Ok(());
        };
        self.bucket = bucket.id();
        if bucket.deleting || deletes {
            let delete =
                upkeep::delete_bucket(&self.ledger, &self.store, FLEETING, self.bucket, now());
            self.hear(delete).await;
            return Ok(());
        }
        let (pass, (value, bytes)) = (self.store.enter(self.bucket), self.history.fresh());
        let key = usize::try_from(value).unwrap();
        let written = self
            .hear(self.put(key, Expect::Anything, bytes))
            .await
            .and_then(Result::ok);
        drop(pass);
        sleep(chance.millis(0, 1_000)).await;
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
                .get(FLEETING)
                .is_none_or(|now| now.id() != self.bucket)
        {
            return Err("a bucket was deleted with an object in it".to_owned());
        }
        self.remove(key, written.map(|written| written.version))
            .await;
        Ok(())
    }

    /// Deletes the bucket while a node hears nothing of the ledger, and then writes through that one.
    async fn delete_behind_a_back(self, chance: &mut Chance) -> Result<(), String> {
        let (world, node) = (Arc::clone(&self.world), chance.below(self.world.plan.nodes));
        let Some(laggard) = Self::of(&world, &self.history, node, PATIENCE) else {
            return Ok(());
        };
        tracing::debug!(at = ?world.net.age(), node, "deaf");
        world.net.deafen(node, Duration::from_secs(6));
        self.use_bucket(true, chance).await?;
        laggard.use_bucket(false, chance).await
    }

    /// Makes a bucket, and enables its versioning while that node is deaf. `None` unless it is told that all is done.
    async fn enable_versioning(&self, deaf: usize) -> Option<()> {
        self.hear(self.ledger.propose(create(KEEPING)))
            .await?
            .ok()?;
        self.world.net.deafen(deaf, Duration::from_secs(6));
        let (name, versioning) = (KEEPING.to_owned(), ledger::Versioning::Enabled);
        let enable = Command::SetVersioning { name, versioning };
        self.hear(self.ledger.propose(enable)).await?.ok()?;
        if self.world.plan.mutant == Some(Mutant::VersioningUnheard) {
            return Some(());
        }
        self.hear(upkeep::brief_holders(&self.ledger, &self.store))
            .await?
            .ok()
    }

    /// The version that a write makes there whose sender knows of no versioning.
    async fn write_unawares(&self, number: usize) -> Option<VersionId> {
        let bucket = self.ledger.view().buckets.get(KEEPING)?.id();
        let (key, (_, mut bytes)) = (key(number), self.history.fresh());
        let put = Put {
            versioning: Versioning::Off,
            expect: Expect::Anything,
            size: bytes.len() as u64,
            class: StorageClass::Standard,
            now: now(),
        };
        let written = self.hear(self.store.put(bucket, &key, &put, &mut bytes));
        Some(written.await?.ok()?.version)
    }
}

/// Once versioning is said to be enabled every write makes a version, also through a node that was deaf meanwhile.
pub(crate) async fn version_behind_a_back(
    world: Arc<World>,
    history: Arc<History>,
    mut chance: Chance,
) -> Result<(), String> {
    let deaf = chance.below(world.plan.nodes);
    let nodes = [deaf, (deaf + 1) % world.plan.nodes];
    if let [Some(laggard), Some(operator)] =
        nodes.map(|node| Client::of(&world, &history, node, PATIENCE))
        && operator.enable_versioning(deaf).await.is_some()
    {
        for number in 0..ACTS {
            if laggard.write_unawares(number).await == Some(VersionId::Null) {
                return Err("a write replaced what its bucket was to keep".to_owned());
            }
        }
    }
    Ok(())
}

/// One operator's life.
pub(crate) async fn operate(
    world: Arc<World>,
    history: Arc<History>,
    mut chance: Chance,
) -> Result<(), String> {
    let plan = &world.plan;
    for _ in 0..ACTS {
        sleep(chance.millis(0, plan.rest_max * plan.acts / ACTS)).await;
        let node = chance.below(plan.nodes);
        let Some(client) = Client::of(&world, &history, node, PATIENCE) else {
            continue;
        };
        match chance.below(if plan.buckets { 10 } else { 2 }) {
            0 => client.change_user().await,
            1 => drop(client.look_at_user().await),
            2 if plan.troubles.mirrors => client.delete_behind_a_back(&mut chance).await?,
            which => client.use_bucket(which > 4, &mut chance).await?,
        }
    }
    Ok(())
}
