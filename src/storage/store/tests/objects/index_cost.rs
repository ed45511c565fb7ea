//! Counts the index blocks that requests visit on real drives. `--nocapture` prints the counts.

#![expect(clippy::print_stdout, reason = "the counts are a result")]

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use drive::{Commit, Drive, Fence, LocalDrive, Options, RebuildState, Record, WatermarkUpdate};
use futures_util::future::try_join_all;
use store::{PutParams, Store, StoreServices, Versioning, VersionsRequest};
use types::{Epoch, Geometry, RecordHeader, SequenceNumber, Slot, VersionId};

use crate::fixture::{
    Config, bucket, content, delete_version, deployment, drive_identity, find, get_version, grant,
    key, list_request, put, put_params, record_key, try_put,
};

/// Erasure sets of two drives, of which one is a read quorum.
struct Deployment {
    dir: PathBuf,
    drives: Vec<Arc<LocalDrive>>,
    drive_count: u8,
    epoch: u64,
}

impl Drop for Deployment {
    fn drop(&mut self) {
        self.close();
        let _ = std::fs::remove_dir_all(&self.dir);
    }
}

impl Deployment {
    fn new(name: &str, sets: u8) -> Self {
        let name = format!("sarsen-cost-{}-{name}", std::process::id());
        Self {
            dir: std::env::temp_dir().join(name),
            drives: Vec::new(),
            drive_count: 2 * sets,
            epoch: 0,
        }
    }

    /// Closes the drives, which blocks and is not allowed on the runtime's thread.
    fn close(&self) {
        std::thread::scope(|scope| {
            for drive in &self.drives {
                scope.spawn(|| drive.close());
            }
        });
    }

    /// Flushes and reopens the drives, and starts a store on them. The previous one must be dropped.
    async fn restart(&mut self) -> Store {
        self.close();
        for drive in self.drives.drain(..) {
            while Arc::strong_count(&drive) > 1 {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        }
        self.epoch += 1;
        for number in 0..self.drive_count {
            let path = self.dir.join(number.to_string());
            let identity = drive_identity(number, number + 1);
            let mut options = Options::new(drive::Secret::new(&[7; 32]));
            options.initial_state = RebuildState::InSync;
            options.limits.read_timeout *= 10;
            options.limits.write_timeout *= 10;
            options.limits.stall_timeout *= 10;
            if self.epoch == 1 {
                std::fs::create_dir_all(&path).unwrap();
                drive::format(&path, &identity, false, &options.secret, None).unwrap();
            }
            let drive = LocalDrive::open(&path, &identity, &options).unwrap();
            let floor = |slot| (Slot::new(slot), Epoch::new(0, self.epoch));
            drive.mark_committed(WatermarkUpdate {
                floors: (0..Slot::COUNT).map(floor).collect(),
                ..WatermarkUpdate::default()
            });
            self.drives.push(Arc::new(drive));
        }
        // Wait for the compactor, which reads new runs.
        let mut visited = None;
        while visited.replace(self.blocks_visited()) != visited {
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        let drives = self.drives.iter().map(|drive| Arc::clone(drive) as _);
        let config = Config::new(Geometry::new(1, 1).unwrap(), drives.collect());
        let services = StoreServices {
            history_window_len: store::HISTORY_WINDOW_LEN,
            ..StoreServices::fixture()
        };
        let store = config.start(services);
        grant(&store, self.epoch);
        store
    }

    /// Writes one empty version for each name directly to the drives, which is much faster. Returns
    /// the last ID.
    async fn load(
        &self,
        store: Store,
        names: &[String],
        mut prev: SequenceNumber,
    ) -> SequenceNumber {
        put(&store, "~template", b"").await;
        let template = find(&store, "~template").await.unwrap();
        let epoch = Epoch::new(0, self.epoch);
        let mut sequence = template.header.seq.max(prev).sequence + 100;
        for batch in names.chunks(500) {
            let mut commits = Vec::new();
            for name in batch {
                sequence += 1;
                let seq = SequenceNumber::new(epoch, sequence);
                let header = RecordHeader {
                    version: VersionId::Versioned(seq),
                    created_seq: seq,
                    seq,
                    prev: std::mem::replace(&mut prev, seq),
                    ..template.header
                };
                let location = placement::locate(deployment(), bucket(), &key(name));
                let commit = Commit {
                    fence: Fence {
                        slot: location.slot,
                        epoch,
                    },
                    record_key: record_key(name),
                    record: Arc::new(Record {
                        header,
                        files: Arc::new([]),
                        metadata: template.metadata.encode(),
                    }),
                    inline: None,
                    queued: Vec::new(),
                    row_position: None,
                };
                let set =
                    &self.drives[2 * (location.slot.index() % (self.drives.len() / 2))..][..2];
                commits.extend(set.iter().map(|drive| drive.commit(commit.clone())));
            }
            try_join_all(commits).await.unwrap();
        }
        prev
    }

    fn blocks_visited(&self) -> u64 {
        self.drives
            .iter()
            .map(|drive| drive.stats().blocks_visited)
            .sum()
    }

    /// Returns the blocks that all drives visit for a request, including the pruning after it.
    async fn measure(&self, request: impl Future<Output = bool>) -> u64 {
        let before = self.blocks_visited();
        assert!(request.await, "unexpected response");
        tokio::time::sleep(Duration::from_millis(400)).await;
        for drive in &self.drives {
            drive.probe_write().await.unwrap();
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
        // A compaction resets the counts. The result is then huge, and the others are still
        // printed.
        self.blocks_visited().wrapping_sub(before)
    }
}

/// Runs a read with a stopped clock, so that it sends no hedged requests.
async fn without_hedging(read: impl Future<Output = bool>) -> bool {
    // A blocking task keeps the paused clock from advancing.
    let (_done_tx, done_rx) = std::sync::mpsc::channel::<()>();
    tokio::task::spawn_blocking(move || done_rx.recv());
    tokio::time::pause();
    let is_expected = read.await;
    tokio::time::resume();
    is_expected
}

#[tokio::test]
#[ignore = "scripts/soak races"]
async fn page_on_eight_sets_costs_at_most_twice_as_much_as_on_one() {
    let mut costs = Vec::new();
    for sets in [1, 8] {
        let mut cluster = Deployment::new("sets", sets);
        let name = |number: u64| format!("{:016x}.jpg", number.wrapping_mul(0x9e37_79b9_7f4a_7c15));
        let names: Vec<_> = (0..16_000).map(name).collect();
        let store = cluster.restart().await;
        cluster.load(store, &names, SequenceNumber::ZERO).await;
        let store = cluster.restart().await;
        let ten_pages = async {
            let mut request = list_request("", None, 1_000);
            for _ in 0..10 {
                let page = store.list(&request).await.unwrap();
                request.after = Some(page.entries[999].name().to_owned());
            }
            true
        };
        costs.push(cluster.measure(without_hedging(ten_pages)).await);
    }
    println!("blocks for ten pages on 1 and 8 sets: {costs:?}");
    assert!(costs[1] <= 2 * costs[0]);
}

async fn measure_history(versions: usize) -> BTreeMap<String, u64> {
    let mut cluster = Deployment::new("history", 1);
    let body = content(2 << 20, 1);
    let params = PutParams {
        versioning: Versioning::Enabled,
        ..put_params(body.len())
    };
    let store = cluster.restart().await;
    put(&store, "k", &body).await;
    let old = try_put(&store, "k", &params, &body).await.unwrap();
    let unknown = SequenceNumber::new(old.seq.epoch, old.seq.sequence + 1);
    let last = cluster
        .load(store, &vec!["k".to_owned(); versions - 2], old.seq)
        .await;
    let middle = SequenceNumber::new(last.epoch, last.sequence - versions as u64 / 4);
    drop(cluster.restart().await);
    let mut costs = BTreeMap::new();
    {
        let store = cluster.restart().await;
        let runs = cluster.drives.iter().map(|drive| drive.stats().runs).max();
        costs.insert("runs".into(), runs.unwrap());
        let page = VersionsRequest {
            keys: list_request("k", None, 5),
            after_version: None,
        };
        let objects = async { store.list(&page.keys).await.unwrap().entries.len() == 1 };
        costs.insert(
            "list objects".into(),
            cluster.measure(without_hedging(objects)).await,
        );
        let history = async { store.list_versions(&page).await.unwrap().truncated };
        costs.insert(
            "list versions".into(),
            cluster.measure(without_hedging(history)).await,
        );
        let mut later_page = page.clone();
        later_page.keys.after = Some("k".to_owned());
        later_page.after_version = Some(VersionId::Versioned(middle));
        let history = async {
            !store
                .list_versions(&later_page)
                .await
                .unwrap()
                .entries
                .is_empty()
        };
        costs.insert(
            "list versions after marker".into(),
            cluster.measure(without_hedging(history)).await,
        );
        let get = async { find(&store, "k").await.is_ok() };
        costs.insert("get".into(), cluster.measure(without_hedging(get)).await);
        let write = async { try_put(&store, "k", &params, &body).await.is_ok() };
        costs.insert("put".into(), cluster.measure(write).await);
    }
    for (name, id, exists) in [
        ("unknown", Some(VersionId::Versioned(unknown)), false),
        ("native", Some(old.version), true),
        ("null", Some(VersionId::Null), true),
    ] {
        let store = cluster.restart().await;
        let get = async { get_version(&store, "k", id).await.is_ok() == exists };
        costs.insert(
            format!("get {name}"),
            cluster.measure(without_hedging(get)).await,
        );
        let tags = vec![("a".to_owned(), "b".to_owned())];
        let tag = async {
            store
                .set_tags(bucket(), &key("k"), id, tags, None)
                .await
                .is_ok()
                == exists
        };
        costs.insert(format!("tag {name}"), cluster.measure(tag).await);
        let delete = async {
            delete_version(&store, "k", Versioning::Enabled, id)
                .await
                .is_ok()
        };
        costs.insert(format!("delete {name}"), cluster.measure(delete).await);
    }
    costs
}

#[tokio::test]
#[ignore = "scripts/soak races"]
async fn cost_of_common_requests_follows_the_runs_not_the_versions() {
    let short = Box::pin(measure_history(10)).await;
    let long = Box::pin(measure_history(100_000)).await;
    println!("blocks with 10 versions: {short:?}\nwith 100,000: {long:?}");
    for request in [
        "put",
        "get",
        "get native",
        "tag native",
        "delete native",
        "list objects",
        "list versions",
        "list versions after marker",
        "get unknown",
        "tag unknown",
        "delete unknown",
        "get null",
        "tag null",
        "delete null",
    ] {
        assert!(
            long[request] <= 2 * long["runs"] * short[request],
            "{request}"
        );
    }
}
