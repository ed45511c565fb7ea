//! Versions that were acknowledged without all of their shards, and drives that are to go for a while.

use std::time::Duration;

use drive::Fault;
use store::{Depth, Store};

use crate::rig::{Rig, calm, content, get, put};
use crate::uploads::{complete, create, part};

const SIZE: usize = 300 << 10;

/// Writes while the last drive of 4+2 keeps all waiting: it is left out.
async fn without_the_last<T>(rig: &Rig, write: impl Future<Output = T>) -> T {
    rig.twins[5].fail(Fault::Stall);
    let written = write.await;
    rig.twins[5].mend(Fault::Stall);
    calm().await;
    written
}

fn leans_on(store: &Store, places: &[usize]) -> bool {
    store.leans_on(|_, place| places.contains(&place))
}

/// Whether it can be read while the first two drives are away.
async fn bears_two(rig: &Rig, store: &Store) -> bool {
    let two = &rig.twins[..2];
    two.iter().for_each(|twin| twin.fail(Fault::Offline));
    let read = get(store, "k").await;
    two.iter().for_each(|twin| twin.mend(Fault::Offline));
    read == Ok(content(SIZE, 1))
}

#[tokio::test(start_paused = true)]
async fn drives_are_needed_until_a_version_has_its_shards_elsewhere() {
    let rig = Rig::new(4, 2);
    let store = rig.store(1);
    put(&store, "whole", &content(SIZE, 1)).await;
    calm().await;
    assert!(!store.knows_fragile());
    without_the_last(&rig, put(&store, "k", &content(SIZE, 1))).await;
    assert!(!leans_on(&store, &[0]) && !leans_on(&store, &[4, 5]));
    assert!(leans_on(&store, &[0, 1]) && store.knows_fragile());
    assert!(!bears_two(&rig, &store).await);
    store.heal_next().await.unwrap().unwrap();
    assert!(!leans_on(&store, &[0, 1]) && !store.knows_fragile());
    assert!(bears_two(&rig, &store).await);
}

#[tokio::test(start_paused = true)]
async fn nobody_waits_for_a_drive_that_is_away_and_no_recount_is_waited_for_when_it_is_back() {
    let rig = Rig::new(4, 2);
    let store = rig.store(1);
    without_the_last(&rig, put(&store, "k", &content(SIZE, 1))).await;
    rig.twins[5].fail(Fault::Offline);
    assert!(!store.knows_fragile(), "heal can do nothing");
    assert!(store.heal_next().await.is_none(), "its hint is given up");
    rig.twins[5].mend(Fault::Offline);
    assert!(leans_on(&store, &[0, 1]));
    store.hinted().await;
    store.heal_next().await.unwrap().unwrap();
    assert!(!store.knows_fragile() && bears_two(&rig, &store).await);
}

#[tokio::test(start_paused = true)]
async fn a_heal_that_fails_leaves_it_so() {
    let rig = Rig::new(4, 2);
    let store = rig.store(1);
    without_the_last(&rig, put(&store, "k", &content(SIZE, 1))).await;
    assert!(store.knows_fragile());
    rig.twins[5].fail(Fault::Full);
    store.heal_next().await.unwrap().unwrap();
    rig.twins[5].mend(Fault::Full);
    assert!(leans_on(&store, &[0, 1]));
}

#[tokio::test(start_paused = true)]
async fn an_object_lacks_what_its_parts_lacked() {
    let rig = Rig::new(4, 2);
    let store = rig.store(1);
    let id = create(&store, "k").await.unwrap();
    let only = without_the_last(&rig, part(&store, "k", id, 1, &content(SIZE, 1))).await;
    complete(&store, "k", id, vec![only]).await.unwrap();
    calm().await;
    assert!(leans_on(&store, &[0, 1]));
    store.heal_next().await.unwrap().unwrap();
    assert!(!store.knows_fragile() && bears_two(&rig, &store).await);
}

#[tokio::test(start_paused = true)]
async fn what_a_recount_has_healed_is_forgotten_unasked() {
    let rig = Rig::new(4, 2);
    let store = rig.store(1);
    without_the_last(&rig, put(&store, "k", &content(SIZE, 1))).await;
    rig.twins[5].fail(Fault::Offline);
    assert!(store.heal_next().await.is_none(), "its hint is given up");
    rig.twins[5].mend(Fault::Offline);
    let mut walk = store.walk(Depth::Rows, None);
    while walk.step().await {}
    while store.heal_next().await.is_some() {}
    assert!(!store.knows_fragile());
}

#[tokio::test(start_paused = true)]
async fn each_has_its_turn_and_none_keeps_a_node_for_ever() {
    let rig = Rig::new(4, 2);
    let store = rig.store(1);
    let two = async {
        put(&store, "j", &content(SIZE, 1)).await;
        put(&store, "k", &content(SIZE, 1)).await;
    };
    without_the_last(&rig, two).await;
    rig.twins[..4]
        .iter()
        .for_each(|twin| twin.fail(Fault::Offline));
    for minutes in [1, 0] {
        for _ in ["j", "k"] {
            assert!(store.knows_fragile());
            store.heal_next().await.unwrap().unwrap_err();
        }
        tokio::time::sleep(Duration::from_secs(60 * minutes)).await;
    }
    assert!(!store.knows_fragile());
}
