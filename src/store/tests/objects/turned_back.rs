//! Lists while a slot has turned back, and its earlier mover has not heard of that.

use std::sync::Arc;
use std::time::Duration;

use drive::{Drive, Twin};
use store::{Depth, Home, Nobody, SetConfig, Store, VersionsRequest};
use tokio::time::sleep;

use crate::between::Slow;
use crate::recount::walk;
use crate::rig::{Rig, calm, deployment, grant, list_of, names, put};

/// Longer than a key takes to move.
const LAG: Duration = Duration::from_secs(20);

fn process(sets: Vec<SetConfig>, epoch: u64, pool: u16, from: Option<u16>) -> Store {
    let store = Store::new(deployment(), sets, Arc::new(Nobody));
    store.set_homes(&vec![Home { pool, from }; 1024]);
    grant(&store, epoch);
    store
}

/// The key leaves the first pool after the second was scanned, and before the first is. Fails if its tombstone there is
/// taken for the last word, or is collected.
#[tokio::test(start_paused = true)]
async fn a_list_misses_no_key_that_an_earlier_mover_would_take_along() {
    let (first, second) = (Rig::new(2, 2), Rig::new(2, 2));
    let sets = || vec![first.set(0), second.set(1)];
    let before = process(sets(), 1, 0, None);
    put(&before, "k", b"bytes").await;
    calm().await;
    drop(before);
    let mover = process(sets(), 2, 1, Some(0));
    let late = |twin: &Twin| Arc::new(Slow::to_scan(twin, LAG)) as Arc<dyn Drive>;
    let slow = SetConfig {
        drives: first.twins.iter().map(late).collect(),
        ..first.set(0)
    };
    let lister = process(vec![slow, second.set(1)], 3, 0, Some(1));
    // As the end of a bucket asks.
    let request = VersionsRequest {
        keys: list_of("", None, 1),
        after_version: None,
    };
    let goes_on = async {
        sleep(LAG / 4).await;
        assert_eq!(mover.relocate(&|| true).await.keys, 1);
        let holder = process(sets(), 3, 0, Some(1));
        for _ in 0..3 {
            calm().await;
            walk(&holder, Depth::Rows).await;
        }
    };
    let (keys, page, ()) = tokio::join!(names(&lister), lister.list_versions(&request), goes_on);
    assert_eq!(keys, ["k"]);
    assert_eq!(page.unwrap().entries.len(), 1);
}
