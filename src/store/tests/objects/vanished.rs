//! What is lost while the rows of all drives agree.

use std::sync::Arc;

use drive::{Fault, Twin};
use store::{Depth, Store};

use crate::recount::walk;
use crate::rig::{Rig, calm, content, delete, flip, get, identity, put};

/// More objects in files than a sample takes.
async fn with_many_files(rig: &Rig) -> Arc<Store> {
    let store = rig.store(1);
    for number in 0..300 {
        put(&store, &format!("{number:03}"), &content(200 << 10, 1)).await;
    }
    calm().await;
    assert!(walk(&store, Depth::Rows).await.is_healed());
    store
}

async fn lose(store: &Store, twins: &[Twin], number: usize) {
    let (.., data) = identity(store, &format!("{number:03}")).await;
    assert!(twins.iter().all(|twin| twin.lose_shard(data)));
}

/// The 129th is not in the sample, and is passed by before any is found missing.
#[tokio::test(start_paused = true)]
async fn files_that_vanished_are_all_found_once_one_is() {
    let rig = Rig::new(2, 2);
    let store = with_many_files(&rig).await;
    let sampled = walk(&store, Depth::Rows).await.examined;
    assert!(sampled < 250, "{sampled}");
    for number in [128].into_iter().chain(200..300) {
        lose(&store, &rig.twins[1..2], number).await;
    }
    for _ in 0..2 {
        assert!(walk(&store, Depth::Rows).await.repaired > 0);
    }
    assert!(walk(&store, Depth::Rows).await.is_healed());
    assert_eq!(rig.twins[1].files().len(), 300);
    assert_eq!(walk(&store, Depth::Rows).await.examined, sampled);
}

#[tokio::test(start_paused = true)]
async fn a_search_that_missed_a_drive_is_done_again_when_that_is_back() {
    let rig = Rig::new(2, 2);
    let store = with_many_files(&rig).await;
    lose(&store, &rig.twins[1..2], 128).await;
    store.look_for_files(0, 0);
    rig.twins[1].fail(Fault::Offline);
    for examined in [300, 0] {
        assert_eq!(walk(&store, Depth::Rows).await.examined, examined);
    }
    rig.twins[1].mend(Fault::Offline);
    assert_eq!(walk(&store, Depth::Rows).await.repaired, 1);
}

#[tokio::test(start_paused = true)]
async fn a_file_that_a_read_misses_brings_a_recount() {
    let rig = Rig::new(2, 2);
    let store = with_many_files(&rig).await;
    for number in 0..20 {
        lose(&store, &rig.twins[1..2], number).await;
    }
    assert!(!store.take_recount_due());
    for number in 0..20 {
        get(&store, &format!("{number:03}")).await.unwrap();
    }
    calm().await;
    assert!(store.heal_next().await.unwrap().unwrap().clean);
    assert!(store.take_recount_due());
}

#[tokio::test(start_paused = true)]
async fn an_object_that_lost_its_files_stays_known_without_a_look_for_all() {
    let rig = Rig::new(2, 2);
    let store = with_many_files(&rig).await;
    lose(&store, &rig.twins[..1], 0).await;
    lose(&store, &rig.twins[1..], 128).await;
    for _ in 0..2 {
        assert_eq!(walk(&store, Depth::Rows).await.lost, 1);
    }
    let later = walk(&store, Depth::Rows).await;
    assert!(later.lost == 1 && later.examined < 250, "{later:?}");
}

/// Fails if a hint dies with its process, or if the list of one drive is believed.
#[tokio::test(start_paused = true)]
async fn a_bad_shard_that_a_read_met_is_healed_by_the_next_process() {
    let rig = Rig::new(2, 2);
    let store = rig.store(1);
    put(&store, "k", &content(200 << 10, 1)).await;
    calm().await;
    let version = identity(&store, "k").await;
    store.keep_unhealed(&mut vec![0]).await;
    assert!(
        rig.twins[1..]
            .iter()
            .all(|twin| flip(twin, "k", version, 40))
    );
    assert!(get(&store, "k").await.is_err());
    rig.twins[0].fail(Fault::Offline);
    store.keep_unhealed(&mut Vec::new()).await;
    rig.twins[0].mend(Fault::Offline);
    drop(store);
    assert!(flip(&rig.twins[1], "k", version, 40), "and back");
    let store = rig.store(2);
    store.recall_unhealed().await;
    assert_eq!(walk(&store, Depth::Rows).await.repaired, 2);
}

#[tokio::test(start_paused = true)]
async fn a_loss_is_known_after_a_restart_until_the_object_is_deleted() {
    let rig = Rig::new(2, 2);
    let store = rig.store(1);
    put(&store, "k", &content(200 << 10, 1)).await;
    let version = identity(&store, "k").await;
    assert!(
        rig.twins[1..]
            .iter()
            .all(|twin| flip(twin, "k", version, 40))
    );
    assert_eq!(walk(&store, Depth::Shards).await.lost, 1);
    store.keep_unhealed(&mut Vec::new()).await;
    drop(store);
    let store = rig.store(2);
    let mut kept = store.recall_unhealed().await;
    assert_eq!(walk(&store, Depth::Rows).await.lost, 1);
    delete(&store, "k").await.unwrap();
    calm().await;
    assert!(walk(&store, Depth::Rows).await.is_healed());
    store.keep_unhealed(&mut kept).await;
    assert!(store.recall_unhealed().await.is_empty());
}
