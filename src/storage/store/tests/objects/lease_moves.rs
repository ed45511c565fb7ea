//! A lease moves between three nodes while clients use one key through all of them.
//!
//! The setup is that of `races`. In addition, forwarded requests are rejected or lose their
//! response, and nodes learn of grants late.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use store::Store;
use tokio::task::JoinSet;
use tokio::time::sleep;
use types::Slot;

use crate::drive_link::{Mutant, next_random};
use crate::fixture::slot_of;
use crate::network::{Network, RequestOutcome};
use crate::races::{ClientTimeouts, DamagePolicy, Harness, KeyHistory, report, rounds, run_round};

/// The number of rounds without a mutant.
const DEFAULT_ROUNDS: u64 = 60;
/// Every mutant must be caught within this many rounds.
const MAX_MUTANT_ROUNDS: u64 = 300;
const NODES: usize = 3;
const CLIENTS: usize = 6;
/// How many times the lease moves per round.
const MOVES: u64 = 4;
/// How often the final read is attempted.
const MAX_READ_ATTEMPTS: usize = 100;
const TIMEOUTS: ClientTimeouts = ClientTimeouts {
    writes: Duration::from_millis(400),
    reads: Duration::from_millis(600),
};

fn random_delay(rng: &mut u64, micros: u64) -> Duration {
    Duration::from_micros(next_random(rng) % micros)
}

fn random_node(rng: &mut u64) -> usize {
    usize::try_from(next_random(rng)).unwrap() % NODES
}

/// Grants the slot to a series of random nodes. Each node learns of a grant after its own delay,
/// and acts on stale state until then.
async fn move_lease(network: Arc<Network>, slot: Slot, first: u64, mut rng: u64) {
    for epoch in first..first + MOVES {
        sleep(random_delay(&mut rng, 12_000)).await;
        let leaseholder = random_node(&mut rng);
        for node in 0..NODES {
            let delay = match next_random(&mut rng) % 3 {
                0 => 2_000,
                1 => 20_000,
                _ => 80_000,
            };
            let network = Arc::clone(&network);
            let delay = random_delay(&mut rng, delay);
            tokio::spawn(async move {
                sleep(delay).await;
                network.apply_grant(node, slot, leaseholder, epoch);
            });
        }
    }
}

/// Three nodes, the first of which holds the slot of a key.
struct Cluster {
    history: Arc<KeyHistory>,
    slot: Slot,
    epoch: u64,
    network: Arc<Network>,
    stores: Vec<Arc<Store>>,
}

impl Cluster {
    fn new(harness: &Harness, number: u64, mutant: Option<Mutant>) -> Self {
        let history = Arc::new(KeyHistory::new(
            format!("m{number}"),
            TIMEOUTS,
            DamagePolicy::Never,
        ));
        let slot = slot_of(&history.key);
        let epoch = number * 16 + 1;
        let network = Network::new();
        let join = |node: usize| {
            let seed = number * 64 + node as u64 * 8;
            harness
                .start_process(0, mutant, seed, None, network.transport(node))
                .store
        };
        let stores: Vec<_> = (0..NODES).map(join).collect();
        network.connect(&stores);
        (0..NODES).for_each(|node| network.apply_grant(node, slot, 0, epoch));
        Self {
            history,
            slot,
            epoch,
            network,
            stores,
        }
    }
}

/// The old leaseholder does not learn that the lease has moved, and writes after the new one.
async fn stale_leaseholder_round(
    harness: &Harness,
    number: u64,
    mutant: Option<Mutant>,
) -> Result<(), String> {
    let cluster = Cluster::new(harness, number, mutant);
    let history = &cluster.history;
    let stores = &cluster.stores;
    history.write_initial(&stores[0]).await;
    for node in 1..NODES {
        cluster
            .network
            .apply_grant(node, cluster.slot, 1, cluster.epoch + 1);
    }
    for writer in [1, 0] {
        history.run_op(&stores[writer], 0).await?;
    }
    history.read(&stores[1]).await?;
    history.check_linearizable()
}

async fn round(harness: &Harness, number: u64, mutant: Option<Mutant>) -> Result<(), String> {
    let mut rng = (number + 1).wrapping_mul(0x2545_f491_4f6c_dd1d) | 1;
    let Cluster {
        history,
        slot,
        epoch,
        network,
        stores,
    } = Cluster::new(harness, number, mutant);
    if next_random(&mut rng).is_multiple_of(2) {
        history.write_initial(&stores[1]).await;
    }
    let fault_rng = Mutex::new(next_random(&mut rng) | 1);
    network.set_outcomes(move || match next_random(&mut fault_rng.lock()) % 16 {
        0 => RequestOutcome::ResponseLost,
        1 | 2 => RequestOutcome::Rejected,
        _ => RequestOutcome::Delivered,
    });
    let moving = tokio::spawn(move_lease(
        Arc::clone(&network),
        slot,
        epoch + 1,
        next_random(&mut rng) | 1,
    ));
    let mut clients = JoinSet::new();
    for client in 0..CLIENTS {
        let store = Arc::clone(&stores[client % NODES]);
        let history = Arc::clone(&history);
        let mut rng = next_random(&mut rng) | 1;
        clients.spawn(async move {
            for _ in 0..5 {
                sleep(random_delay(&mut rng, 12_000)).await;
                history.run_op(&store, next_random(&mut rng) % 7).await?;
            }
            Ok::<_, String>(())
        });
    }
    while let Some(result) = clients.join_next().await {
        result.map_err(|error| error.to_string())??;
    }
    moving.await.map_err(|error| error.to_string())?;
    network.set_outcomes(|| RequestOutcome::Delivered);
    for store in &stores {
        let mut tries = 0;
        while !history.read(store).await? {
            tries += 1;
            if tries == MAX_READ_ATTEMPTS {
                return Err("key stays unavailable".to_owned());
            }
            sleep(TIMEOUTS.writes).await;
        }
    }
    history.check_linearizable()
}

#[test]
fn history_is_linearizable_while_lease_moves() {
    let harness = Harness::new("moves", 2, 2);
    for number in rounds(DEFAULT_ROUNDS) {
        let violation = run_round(number, round(&harness, number, None));
        assert_eq!(violation, None);
    }
}

/// Also checks that the test detects the lost write if fences are disabled.
#[test]
fn fences_reject_writes_from_stale_leaseholder() {
    let harness = Harness::new("unheard", 2, 2);
    let run = |number, mutant| run_round(number, stale_leaseholder_round(&harness, number, mutant));
    for number in 0..DEFAULT_ROUNDS / 4 {
        assert_eq!(run(number, None), None);
    }
    let mutant = Mutant::NoFence;
    report(
        mutant,
        (DEFAULT_ROUNDS..MAX_MUTANT_ROUNDS).find_map(|number| run(number, Some(mutant))),
    );
}
