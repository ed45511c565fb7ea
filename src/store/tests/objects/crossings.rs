//! Keys whose slot moves from one pool to another, while clients go on.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use drive::{Fault, Twin};
use store::{
    Depth, Error, Expect, Home, ListRequest, ListedVersion, Nobody, Put, Store, Tags,
    UploadsRequest, Versioning, VersionsRequest,
};
use tokio::sync::Notify;
use types::{Kind, VersionId};

use crate::recount::walk;
use crate::rig::{
    Rig, bucket, calm, content, delete, delete_version, deployment, find, get, grant, heads, key,
    list_of, lose_another, names, put, put_of, register, slot_of, try_put, version,
};
use crate::upload_crashes::{mortal, mortal_set};
use crate::uploads::{abort, complete, create, part, parts};

/// Two pools of one set each.
struct Shore {
    old: Rig,
    new: Rig,
}

/// What is stored: of each key the versions, the newest first.
type Truth = BTreeMap<&'static str, Vec<(VersionId, Vec<u8>)>>;

fn all_in(pool: u16, from: Option<u16>) -> Vec<Home> {
    vec![Home { pool, from }; 1024]
}

impl Shore {
    fn new() -> Self {
        Self {
            old: Rig::new(2, 2),
            new: Rig::new(2, 1),
        }
    }

    fn store(&self, epoch: u64, homes: &[Home]) -> Store {
        let sets = vec![self.old.set(0), self.new.set(1)];
        let store = Store::new(deployment(), sets, Arc::new(Nobody));
        store.set_homes(homes);
        grant(&store, epoch);
        store
    }

    /// Versions of all kinds, in the old pool alone.
    async fn fill(&self) -> Truth {
        let store = self.store(1, &[]);
        let mut truth = Truth::new();
        for (name, size) in [("empty", 0), ("small", 99), ("file", 200 << 10)] {
            put(&store, name, &content(size, 7)).await;
            truth.insert(name, vec![(VersionId::Null, content(size, 7))]);
        }
        for seed in 0..3 {
            write(&store, &mut truth, "versions", seed).await;
        }
        let id = create(&store, "parts").await.unwrap();
        let two = vec![
            part(&store, "parts", id, 1, &content(140 << 10, 1)).await,
            part(&store, "parts", id, 4, b"end").await,
        ];
        complete(&store, "parts", id, two).await.unwrap();
        let whole = [content(140 << 10, 1), b"end".to_vec()].concat();
        truth.insert("parts", vec![(VersionId::Null, whole)]);
        put(&store, "gone", b"gone").await;
        delete(&store, "gone").await.unwrap();
        calm().await;
        truth
    }

    /// Whether a pool has nothing alive of a key, as all of its drives say.
    async fn is_gone(rig: &Rig, name: &str) -> bool {
        for twin in &rig.twins {
            let heads = heads(twin, name).await;
            let versions: BTreeMap<_, _> = heads.iter().rev().map(|it| (it.version, it)).collect();
            if versions.values().any(|head| head.kind != Kind::Tombstone) {
                return false;
            }
        }
        true
    }
}

fn versioned(size: usize) -> Put {
    Put {
        versioning: Versioning::Enabled,
        ..put_of(size)
    }
}

/// Writes a version, every other one of them into files.
async fn write(store: &Store, truth: &mut Truth, name: &'static str, seed: u64) {
    let bytes = content(
        if seed.is_multiple_of(2) {
            50
        } else {
            150 << 10
        },
        seed,
    );
    let written = try_put(store, name, &versioned(bytes.len()), &bytes).await;
    let version = written.unwrap().version;
    truth.entry(name).or_default().insert(0, (version, bytes));
}

async fn check(store: &Store, truth: &Truth, what: &str) {
    for (name, versions) in truth {
        let current = versions.first().map(|(_, bytes)| bytes.clone());
        let shown = get(store, name).await;
        assert!(
            shown == current.ok_or(Error::NoSuchKey),
            "{what}: {name} {:?}",
            shown.err()
        );
        for (id, bytes) in versions {
            let shown = version(store, name, Some(*id)).await;
            assert!(
                shown.as_ref() == Ok(bytes),
                "{what}: {name} {id} {:?}",
                shown.err()
            );
        }
        let request = VersionsRequest {
            keys: ListRequest {
                prefix: (*name).to_owned(),
                ..list_of("", None, 100)
            },
            after_version: None,
        };
        let page = store.list_versions(&request).await.unwrap();
        let listed = page.entries.iter().map(|entry| match entry {
            ListedVersion::Version { head, .. } => head.version,
            ListedVersion::Prefix(prefix) => panic!("{prefix}"),
        });
        let expected = versions.iter().map(|(id, _)| *id);
        assert!(listed.eq(expected), "{what}: {name} {:?}", page.entries);
    }
    let there = truth.iter().filter(|(_, versions)| !versions.is_empty());
    let there: Vec<&str> = there.map(|(name, _)| *name).collect();
    assert_eq!(names(store).await, there, "{what}");
}

/// Moves keys until nothing is left to move.
async fn relocate(store: &Store, what: &str) {
    for _ in 0..5 {
        if store.relocate(&|| true).await.ended.len() == 1024 {
            return;
        }
        calm().await;
        walk(store, Depth::Rows).await;
    }
    panic!("{what}: {:?}", store.relocate(&|| true).await);
}

#[tokio::test(start_paused = true)]
async fn keys_move_and_nobody_notices() {
    let shore = Shore::new();
    let mut truth = shore.fill().await;
    let store = shore.store(2, &all_in(1, Some(0)));
    check(&store, &truth, "before").await;
    // What is there is changed there; what is new begins in the new home.
    write(&store, &mut truth, "versions", 9).await;
    write(&store, &mut truth, "fresh", 1).await;
    assert!(Shore::is_gone(&shore.new, "versions").await);
    assert!(Shore::is_gone(&shore.old, "fresh").await);
    check(&store, &truth, "under way").await;
    let first = store.relocate(&|| true).await;
    assert_eq!((first.keys, first.left), (5, 0), "in one pass");
    check(&store, &truth, "moved").await;
    relocate(&store, "all").await;
    check(&store, &truth, "moved").await;
    for name in truth.keys() {
        assert!(Shore::is_gone(&shore.old, name).await, "{name}");
    }
    write(&store, &mut truth, "versions", 10).await;
    write(&store, &mut truth, "small", 11).await;
    check(&store, &truth, "changed").await;
    drop(store);
    let store = shore.store(3, &all_in(1, None));
    check(&store, &truth, "ended").await;
    for _ in 0..3 {
        calm().await;
        walk(&store, Depth::Rows).await;
    }
    assert!(walk(&store, Depth::Shards).await.is_healed());
    assert!(shore.old.twins.iter().all(|twin| twin.files().is_empty()));
    for twin in &shore.old.twins {
        assert!(heads(twin, "versions").await.is_empty(), "collected");
    }
}

/// Fails if the version lists the files that its part had before it was coded anew.
#[tokio::test]
async fn a_drive_of_the_new_pool_may_go_while_parts_are_copied() {
    let shore = Shore::new();
    let (before, bytes) = (shore.store(1, &[]), content(3_000, 1));
    let id = create(&before, "k").await.unwrap();
    let only = part(&before, "k", id, 1, &bytes).await;
    complete(&before, "k", id, vec![only]).await.unwrap();
    drop(before);
    let (store, twins) = (shore.store(2, &all_in(1, Some(0))), &shore.new.twins);
    twins[2].fail(Fault::LateCommits);
    let goes = async {
        while twins[0].files().is_empty() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        twins[2].fail(Fault::Offline);
        twins[2].crash();
    };
    let (moves, ()) = tokio::join!(store.relocate(&|| true), goes);
    assert_eq!(moves.keys, 1);
    assert_eq!(find(&store, "k").await.unwrap().head.geometry.parity(), 2);
    assert_eq!(get(&store, "k").await, Ok(bytes));
}

#[tokio::test(start_paused = true)]
async fn an_upload_keeps_its_key_until_it_ends() {
    let shore = Shore::new();
    let before = shore.store(1, &[]);
    let (done, given_up) = (
        create(&before, "a").await.unwrap(),
        create(&before, "b").await.unwrap(),
    );
    let first = part(&before, "a", done, 1, &content(140 << 10, 1)).await;
    drop(before);
    let store = shore.store(2, &all_in(1, Some(0)));
    assert_eq!(store.relocate(&|| true).await.ended.len(), 1022);
    put(&store, "a", &content(200 << 10, 3)).await;
    assert!(
        Shore::is_gone(&shore.new, "a").await,
        "all of a key is in one pool"
    );
    let second = part(&store, "a", done, 2, b"end").await;
    complete(&store, "a", done, vec![first, second])
        .await
        .unwrap();
    abort(&store, "b", given_up).await.unwrap();
    calm().await;
    relocate(&store, "uploads").await;
    let whole = [content(140 << 10, 1), b"end".to_vec()].concat();
    assert!(get(&store, "a").await == Ok(whole));
    assert!(Shore::is_gone(&shore.old, "a").await);
}

/// How many uploads a list shows.
async fn open_uploads(store: &Store) -> usize {
    let request = UploadsRequest {
        bucket: bucket(),
        prefix: String::new(),
        after: None,
        delimiter: None,
        entries_max: 10,
    };
    store.list_uploads(&request).await.unwrap().entries.len()
}

/// Fails if any open upload in the old home draws its key back there.
#[tokio::test(start_paused = true)]
async fn a_begin_that_was_cut_off_hides_no_later_upload() {
    let (shore, bytes) = (Shore::new(), content(200 << 10, 1));
    // It reaches two drives of four: enough to be finished, and not those that a scan asks first.
    let (before, _) = mortal(&shore.old, 1, 0, &[2, 3]);
    let begun = tokio::time::timeout(Duration::from_secs(30), create(&before, "k")).await;
    assert!(!matches!(begun, Ok(Ok(_))));
    drop(before);
    let store = shore.store(2, &all_in(1, Some(0)));
    let id = create(&store, "k").await.unwrap();
    assert_eq!(open_uploads(&store).await, 1);
    shore.old.twins[0].fail(Fault::Offline);
    assert_eq!(open_uploads(&store).await, 2, "the first one shows");
    shore.old.twins[0].mend(Fault::Offline);
    let only = part(&store, "k", id, 1, &bytes).await;
    complete(&store, "k", id, vec![only]).await.unwrap();
    assert!(get(&store, "k").await == Ok(bytes));
    // Nor does it draw the bytes of a write away from the object.
    let bytes = content(200 << 10, 2);
    put(&store, "k", &bytes).await;
    relocate(&store, "k").await;
    assert_eq!(open_uploads(&store).await, 0);
    assert!(get(&store, "k").await == Ok(bytes));
}

/// Fails if a move ends that saw no object, and a page later no open upload.
#[tokio::test(start_paused = true)]
async fn an_upload_that_is_completed_behind_the_mover_is_not_left_there() {
    let shore = Shore::new();
    let before = shore.store(1, &[]);
    let id = create(&before, "a").await.unwrap();
    let only = part(&before, "a", id, 1, b"bytes").await;
    let names = (0..1_200).map(|number| format!("b{number}"));
    for name in names.filter(|name| slot_of(name) != slot_of("a")) {
        put(&before, &name, b"").await;
    }
    calm().await;
    drop(before);
    let store = shore.store(2, &all_in(1, Some(0)));
    let is_under_way = Notify::new();
    let is_wanted = || {
        is_under_way.notify_one();
        true
    };
    let client = async {
        is_under_way.notified().await;
        complete(&store, "a", id, vec![only]).await.unwrap();
    };
    let (moves, ()) = tokio::join!(store.relocate(&is_wanted), client);
    let has_ended = moves.ended.iter().any(|(slot, _)| *slot == slot_of("a"));
    assert!(!has_ended || Shore::is_gone(&shore.old, "a").await);
    relocate(&store, "the rest").await;
    assert!(Shore::is_gone(&shore.old, "a").await);
    assert_eq!(get(&store, "a").await, Ok(b"bytes".to_vec()));
}

/// Fails if a drive that sees again behind its damage is taken to have shown all.
#[tokio::test(start_paused = true)]
async fn no_move_ends_by_a_walk_in_which_a_drive_was_blind() {
    let shore = Shore::new();
    let before = shore.store(1, &[]);
    for name in ["a", "b"] {
        put(&before, name, b"bytes").await;
    }
    calm().await;
    let twin = &shore.old.twins[0];
    let head = heads(twin, "a").await[0];
    assert!(twin.damage_row(&register("a"), head.born, head.order));
    let store = shore.store(2, &all_in(1, Some(0)));
    assert!(store.relocate(&|| true).await.ended.is_empty());
    relocate(&store, "healed").await;
}

#[tokio::test(start_paused = true)]
async fn what_a_write_expects_is_held_against_both_homes() {
    let shore = Shore::new();
    shore.fill().await;
    let store = shore.store(2, &all_in(1, Some(0)));
    put(&store, "fresh", b"fresh").await;
    let expect = Expect::Match(Tags::Any);
    for name in ["small", "fresh"] {
        assert_eq!(store.check(bucket(), &key(name), &expect).await, Ok(()));
    }
    let gone = store.check(bucket(), &key("gone"), &expect).await;
    assert_eq!(gone, Err(Error::NoSuchKey));
}

#[tokio::test(start_paused = true)]
async fn who_hears_of_a_move_while_listing_misses_no_upload_and_no_part() {
    let shore = Shore::new();
    let ahead = shore.store(1, &all_in(1, None));
    let id = create(&ahead, "a").await.unwrap();
    let first = part(&ahead, "a", id, 1, b"first").await;
    calm().await;
    drop(ahead);
    let store = shore.store(2, &all_in(0, None));
    let old = &shore.old.twins;
    old.iter().for_each(|twin| twin.fail(Fault::Stall));
    let hear = async {
        store.set_homes(&all_in(1, Some(0)));
        old.iter().for_each(|twin| twin.mend(Fault::Stall));
    };
    let (open, listed, ()) = tokio::join!(open_uploads(&store), parts(&store, "a", id), hear);
    assert_eq!(open, 1);
    assert_eq!(listed, Ok(vec![first]));
}

#[tokio::test(start_paused = true)]
async fn a_movers_tombstone_that_shows_after_the_copy_was_taken_back_takes_nothing() {
    for size in [99, 200 << 10] {
        let (shore, bytes) = (Shore::new(), content(size, 1));
        put(&shore.store(1, &[]), "k", &bytes).await;
        calm().await;
        // The copy reaches its three drives, the tombstone one.
        let homes = all_in(1, Some(0));
        move_in_part(&shore, &homes, 4).await;
        let marked = holders(&shore.old, Kind::Tombstone).await;
        assert_eq!(marked.len(), 1);
        marked[0].fail(Fault::Offline);
        let new = Put {
            expect: Expect::NoneMatch(Tags::Any),
            ..put_of(1)
        };
        let refused = try_put(&shore.store(3, &homes), "k", &new, b"x").await;
        assert_eq!(refused.err(), Some(Error::PreconditionFailed));
        assert!(Shore::is_gone(&shore.new, "k").await);
        marked[0].mend(Fault::Offline);
        let store = shore.store(4, &homes);
        relocate(&store, "k").await;
        assert!(get(&store, "k").await == Ok(bytes), "{size}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_copy_that_was_cut_off_does_not_show_after_its_slot_turned_back() {
    let shore = Shore::new();
    put(&shore.store(1, &all_in(1, None)), "k", b"first").await;
    calm().await;
    // The copy reaches two drives of four: enough to be finished, and few enough to be missed.
    move_in_part(&shore, &all_in(0, Some(1)), 2).await;
    let away = holders(&shore.old, Kind::Object).await;
    assert_eq!(away.len(), 2);
    away.iter().for_each(|twin| twin.fail(Fault::Offline));
    let back = all_in(1, Some(0));
    let written = try_put(&shore.store(3, &back), "k", &put_of(6), b"second").await;
    away.iter().for_each(|twin| twin.mend(Fault::Offline));
    let store = shore.store(4, &back);
    let acknowledged = if written.is_ok() { "second" } else { "first" };
    // Before a mover clears up, and so that any two of the drives that are left show the copy.
    let without = lose_another(&shore.old, &away);
    assert_eq!(get(&store, "k").await, Ok(acknowledged.into()));
    without.mend(Fault::Offline);
    relocate(&store, "k").await;
    assert_eq!(get(&store, "k").await, Ok(acknowledged.into()));
}

#[tokio::test(start_paused = true)]
async fn a_copy_that_was_cut_off_does_not_outlive_that_of_its_delete_marker() {
    let shore = Shore::new();
    let store = shore.store(1, &all_in(1, None));
    try_put(&store, "k", &versioned(3), b"old").await.unwrap();
    let marked = delete_version(&store, "k", Versioning::Enabled, None).await;
    assert!(marked.is_ok());
    calm().await;
    // The marker's copy reaches all four drives, the object's two.
    move_in_part(&shore, &all_in(0, Some(1)), 6).await;
    let has = holders(&shore.old, Kind::Object).await;
    assert_eq!(has.len(), 2);
    has[0].fail(Fault::Offline);
    let back = all_in(1, Some(0));
    shore.store(3, &back).relocate(&|| true).await;
    has[0].mend(Fault::Offline);
    lose_another(&shore.old, &has);
    let got = get(&shore.store(4, &back), "k").await;
    assert!(matches!(got, Err(Error::DeleteMarker { .. })), "{got:?}");
}

#[tokio::test(start_paused = true)]
async fn a_put_that_was_cut_off_draws_no_key_away_from_its_upload() {
    let (shore, homes) = (Shore::new(), all_in(1, Some(0)));
    let wait = Duration::from_secs(30);
    let (before, _) = mortal(&shore.old, 1, 0, &[2, 3]);
    let _ = tokio::time::timeout(wait, create(&before, "k")).await;
    drop(before);
    // The begin stays hidden, and the put reaches two drives of the new home.
    let left = Arc::new(AtomicUsize::new(2));
    let sets = [(&shore.old, 0), (&shore.new, 1)];
    let sets = sets.map(|(rig, pool)| mortal_set(rig, pool, &left, &[]));
    let writer = Store::new(deployment(), sets.into(), Arc::new(Nobody));
    writer.set_homes(&homes);
    grant(&writer, 2);
    let _ = tokio::time::timeout(wait, try_put(&writer, "k", &put_of(3), b"cut")).await;
    drop(writer);
    let has = holders(&shore.new, Kind::Object).await;
    assert_eq!(has.len(), 2);
    let away = [has[0], &shore.old.twins[0]];
    away.iter().for_each(|twin| twin.fail(Fault::Offline));
    let id = create(&shore.store(3, &homes), "k").await.unwrap();
    has[0].mend(Fault::Offline);
    let store = shore.store(4, &homes);
    let only = part(&store, "k", id, 1, b"x").await;
    complete(&store, "k", id, vec![only]).await.unwrap();
}

/// Has a mover of epoch 2 die over the one key, after so many commits on single drives.
async fn move_in_part(shore: &Shore, homes: &[Home], commits: usize) {
    let left = Arc::new(AtomicUsize::new(commits));
    let sets = [(&shore.old, 0), (&shore.new, 1)];
    let sets = sets.map(|(rig, pool)| mortal_set(rig, pool, &left, &[]));
    let mover = Store::new(deployment(), sets.into(), Arc::new(Nobody));
    mover.set_homes(homes);
    grant(&mover, 2);
    assert_eq!(mover.relocate(&|| true).await.left, 1);
}

/// The drives that have a row of this kind of the key `k`.
async fn holders(rig: &Rig, kind: Kind) -> Vec<&Twin> {
    let mut holders = Vec::new();
    for twin in &rig.twins {
        if heads(twin, "k").await.iter().any(|it| it.kind == kind) {
            holders.push(twin);
        }
    }
    holders
}

/// What comes after a crash.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Then {
    Nothing,
    /// Every key is written again, or gets another version.
    Write,
    /// Every key is deleted, or loses its oldest version.
    Delete,
    /// The keys are wanted where they were.
    TurnBack,
}

#[tokio::test(start_paused = true)]
async fn a_move_cut_off_anywhere_loses_nothing_and_brings_nothing_back() {
    // A read quorum need not meet the drives that get something late.
    let late: [(&[usize], &[usize]); 2] = [(&[], &[]), (&[3], &[2])];
    for then in [Then::Nothing, Then::Write, Then::Delete, Then::TurnBack] {
        for (late_old, late_new) in late {
            for writes in (0..).step_by(11) {
                let what = format!("{then:?} after {writes} writes, {late_new:?}");
                if cut_off(writes, late_old, late_new, then, &what).await {
                    assert!(writes > 60, "{what}");
                    break;
                }
            }
        }
    }
}

/// Says whether the process lived to the end of the move.
async fn cut_off(
    writes: usize,
    late_old: &[usize],
    late_new: &[usize],
    then: Then,
    what: &str,
) -> bool {
    let shore = Shore::new();
    let mut truth = shore.fill().await;
    let left = Arc::new(AtomicUsize::new(writes));
    let sets = vec![
        mortal_set(&shore.old, 0, &left, late_old),
        mortal_set(&shore.new, 1, &left, late_new),
    ];
    let store = Store::new(deployment(), sets, Arc::new(Nobody));
    store.set_homes(&all_in(1, Some(0)));
    grant(&store, 2);
    let moves = store.relocate(&|| true).await;
    calm().await;
    let unharmed = left.swap(0, Ordering::Relaxed) > 0;
    drop(store);
    shore.old.crash();
    shore.new.crash();
    // The drives that got something late are not met by the next process at first.
    let away: Vec<_> = late_new
        .iter()
        .map(|place| &shore.new.twins[*place])
        .collect();
    away.iter().for_each(|twin| twin.fail(Fault::Offline));
    let homes = match then {
        Then::TurnBack => all_in(0, Some(1)),
        _ => all_in(1, Some(0)),
    };
    let store = shore.store(3, &homes);
    check(&store, &truth, what).await;
    let all: Vec<&'static str> = truth.keys().copied().collect();
    for name in all {
        match then {
            Then::Nothing | Then::TurnBack => {}
            Then::Write if name == "versions" => write(&store, &mut truth, name, 20).await,
            Then::Write => {
                put(&store, name, b"again").await;
                truth.insert(name, vec![(VersionId::Null, b"again".to_vec())]);
            }
            Then::Delete => {
                let (oldest, _) = truth.get_mut(name).unwrap().pop().unwrap();
                let gone = delete_version(&store, name, Versioning::Enabled, Some(oldest)).await;
                gone.unwrap();
            }
        }
    }
    check(&store, &truth, what).await;
    away.iter().for_each(|twin| twin.mend(Fault::Offline));
    calm().await;
    check(&store, &truth, what).await;
    relocate(&store, what).await;
    check(&store, &truth, what).await;
    drop(store);
    let store = shore.store(4, &all_in(homes[0].pool, None));
    check(&store, &truth, what).await;
    assert!(
        !unharmed || (moves.keys, moves.left) == (5, 0),
        "{what}: {moves:?}"
    );
    unharmed
}

/// Fails if both sets give a key the same order: a later bar that names the one would vouch for the other.
#[tokio::test(start_paused = true)]
async fn a_key_is_born_in_its_new_home_after_the_bar_in_the_old_one() {
    let shore = Shore::new();
    let store = shore.store(2, &all_in(1, Some(0)));
    shore.old.twins[1].fail(Fault::Offline);
    put(&store, "k", b"fresh").await;
    calm().await;
    let bar = heads(&shore.old.twins[0], "k").await[0];
    let object = heads(&shore.new.twins[0], "k").await[0];
    assert_eq!((bar.kind, object.kind), (Kind::Tombstone, Kind::Object));
    assert!(bar.born < object.born, "{bar:?} {object:?}");
}
