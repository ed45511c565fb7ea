//! A server on temporary drives, with a little of everything stored.

use std::collections::HashMap;
use std::ffi::OsString;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use drive::{Drive, Limits, Register, Row, RowsRequest, Scan, Status, Want};
use futures_util::StreamExt;
use futures_util::future::join_all;
use ledger::{Command, Ledger, LedgerConfig};
use store::{
    Census, Complete, Delete, Depth, Expect, ListRequest, ListedUpload, ListedVersion, NewUpload,
    Nobody, Part, Properties, Put, PutPart, Store, UploadsRequest, Versioning, VersionsRequest,
};
use types::{
    BucketId, ByteRange, Etag, NodeId, ObjectKey, Order, Slot, StartId, StorageClass, Timestamp,
    VersionId,
};
use upkeep::Follower;

use crate::config::{Environment, load};
use crate::form::{Formed, form_within};
use crate::intent::{joining, seat_drives};
use crate::memory::Wiping;
use crate::rebuild::{activate, admit, store_seat};
use crate::reseat;
use crate::stored::open_store;

/// As the binary has it.
#[global_allocator]
static ALLOCATOR: Wiping = Wiping::ALLOCATOR;

/// Drives of the server.
pub(crate) const DRIVES: usize = 4;

fn all_rows() -> Scan {
    Scan {
        start: Vec::new(),
        prefix: Vec::new(),
        delimiter: None,
        want: Want::All,
        rows_max: 1_000,
    }
}

/// An environment that takes any file system.
struct Tests;

impl Environment for Tests {
    fn variable(&self, name: &str) -> Option<String> {
        (name == "SARSEN_DEV").then(|| "on".to_owned())
    }

    fn names(&self) -> Vec<String> {
        vec!["SARSEN_DEV".to_owned()]
    }
}

/// Recounts and scrubs until all is whole: two that repair, one more if a drive gives rows up meanwhile, and one
/// that finds nothing to do.
const ROUNDS_MAX: usize = 5;

/// A server without its doors.
pub(crate) struct Node {
    pub(crate) formed: Arc<Formed>,
    pub(crate) ledger: Arc<Ledger>,
    pub(crate) store: Arc<Store>,
    pub(crate) bucket: BucketId,
}

pub(crate) fn content(size: usize, seed: usize) -> Vec<u8> {
    (0..size)
        .map(|at| (at * 31 + at / 251 + seed) as u8)
        .collect()
}

pub(crate) fn key(name: &str) -> ObjectKey {
    ObjectKey::parse(name).unwrap()
}

fn list_of(bucket: BucketId, prefix: &str) -> ListRequest {
    ListRequest {
        bucket,
        prefix: prefix.to_owned(),
        after: None,
        delimiter: None,
        entries_max: 100,
    }
}

/// What is stored: inline and in files, of odd lengths. One more is made of parts.
const OBJECTS: [(&str, usize); 4] = [
    ("empty", 0),
    ("inline", 501),
    ("file", 131_073),
    ("again", 777),
];
/// Sizes and seeds of the versions behind a marker, the oldest first.
const VERSIONS: [(usize, usize); 2] = [(300, 50), (301, 51)];
const PARTS: [usize; 2] = [2_001, 333];
/// Shard files that each drive holds of all that: of the large object, of the parts of an object, and of
/// that of an upload.
pub(crate) const FILES: usize = 1 + PARTS.len() + 1;

impl Node {
    pub(crate) async fn start(home: &Path) -> Self {
        Self::start_within(home, Limits::default()).await
    }

    pub(crate) async fn start_within(home: &Path, limits: Limits) -> Self {
        let drives = (0..DRIVES).map(|place| home.join(format!("{place}")).into_os_string());
        let command = ["sarsen", "server"].map(OsString::from);
        let config = load(command.into_iter().chain(drives), &Tests).unwrap();
        let formed = tokio::task::spawn_blocking(move || form_within(&config, Some(limits))).await;
        let formed = formed.unwrap().unwrap();
        let config = LedgerConfig::alone(formed.drives(), formed.secret.clone(), 1);
        let ledger = Ledger::open(config).await.unwrap();
        ledger.ready(Duration::from_secs(10)).await.unwrap();
        seat_drives(&ledger, &formed).await.unwrap();
        let grant = Command::Grant { node: 1, start: 1 };
        ledger.propose(grant).await.unwrap();
        // If a ledger has lost it, this is another one, in which nothing is found.
        if ledger.view().buckets.is_empty() {
            let (name, created_ms) = ("bucket".to_owned(), 1);
            let create = Command::CreateBucket { name, created_ms };
            ledger.propose(create).await.unwrap();
        }
        let bucket = ledger.view().buckets["bucket"].id();
        let store = Arc::new(open_store(&formed, &ledger, Arc::new(Nobody)));
        Follower::new(NodeId::new(1), StartId::new(1)).tell(&ledger.view(), &store);
        Self {
            formed: Arc::new(formed),
            ledger,
            store,
            bucket,
        }
    }

    pub(crate) async fn put(&self, name: &str, bytes: Vec<u8>, versioning: Versioning) {
        let put = Put {
            versioning,
            expect: Expect::Anything,
            size: bytes.len() as u64,
            class: StorageClass::Standard,
            now: Timestamp::from_millis(1),
        };
        let mut body = Bytes::from(bytes);
        let done = self
            .store
            .put(self.bucket, &key(name), &put, &mut body)
            .await;
        done.unwrap();
    }

    async fn delete(&self, name: &str, versioning: Versioning) {
        let delete = Delete {
            versioning,
            version: None,
            expect: Expect::Anything,
            now: Timestamp::from_millis(2),
        };
        let done = self.store.delete(self.bucket, &key(name), &delete).await;
        done.unwrap();
    }

    async fn part(&self, name: &str, upload: Order, number: u16, bytes: Vec<u8>) -> Part {
        let put = PutPart {
            number,
            size: bytes.len() as u64,
            class: StorageClass::Standard,
            now: Timestamp::from_millis(4),
        };
        let (key, mut body) = (key(name), Bytes::from(bytes));
        let done = self
            .store
            .put_part(self.bucket, &key, upload, &put, &mut body);
        done.await.unwrap()
    }

    /// Begins an upload and sends its first part.
    async fn upload(&self, name: &str) -> (Order, Part) {
        let new = NewUpload {
            properties: Properties::default(),
            class: StorageClass::Standard,
            now: Timestamp::from_millis(3),
        };
        let id = self
            .store
            .create_upload(self.bucket, &key(name), &new)
            .await;
        let id = id.unwrap();
        (id, self.part(name, id, 1, content(PARTS[0], 1)).await)
    }

    async fn complete(&self, name: &str, upload: Order, parts: Vec<Part>) {
        let complete = Complete {
            versioning: Versioning::Off,
            expect: Expect::Anything,
            etag: Etag::Parts([6; 16], 2),
            checksum: None,
            parts,
            now: Timestamp::from_millis(5),
        };
        let done = self
            .store
            .complete(self.bucket, &key(name), upload, &complete)
            .await;
        done.unwrap();
    }

    /// Stores a little of everything, side by side: what comes together is one batch of a drive's log, and
    /// the fewer there are, the fewer bytes there are to flip.
    pub(crate) async fn fill(&self) {
        let objects = async {
            self.put("again", content(900, 1), Versioning::Off).await;
            let objects = OBJECTS.into_iter().enumerate();
            let puts = objects
                .map(|(seed, (name, size))| self.put(name, content(size, seed), Versioning::Off));
            join_all(puts).await;
        };
        let versions = async {
            for (size, seed) in VERSIONS {
                let bytes = content(size, seed);
                self.put("versions", bytes, Versioning::Enabled).await;
            }
            self.delete("versions", Versioning::Enabled).await;
        };
        let gone = async {
            self.put("gone", content(10, 60), Versioning::Off).await;
            self.delete("gone", Versioning::Off).await;
        };
        let parts = async {
            let (id, first) = self.upload("parts").await;
            self.part("parts", id, 2, content(100, 3)).await;
            let second = self.part("parts", id, 2, content(PARTS[1], 2)).await;
            self.complete("parts", id, vec![first, second]).await;
        };
        tokio::join!(objects, versions, gone, parts, self.upload("open"));
    }

    pub(crate) async fn read(&self, what: &str, name: &str, want: &[u8]) {
        self.read_version(what, (name, None), want).await;
    }

    async fn read_version(
        &self,
        what: &str,
        (name, version): (&str, Option<VersionId>),
        want: &[u8],
    ) {
        let found = self.store.find(self.bucket, &key(name), version).await;
        let found = found.unwrap_or_else(|error| panic!("{what}: {name}: {error}"));
        let range = ByteRange::whole(found.head.size);
        let mut pieces = Box::pin(found.stream(range));
        let mut bytes = Vec::new();
        while let Some(piece) = pieces.next().await {
            let piece = piece.unwrap_or_else(|error| panic!("{what}: {name}: {error}"));
            bytes.extend_from_slice(&piece);
        }
        assert!(bytes == want, "{what}: {name} has wrong bytes");
    }

    pub(crate) async fn check(&self, what: &str) {
        for (seed, (name, size)) in OBJECTS.iter().enumerate() {
            self.read(what, name, &content(*size, seed)).await;
        }
        let parts = (1..).zip(PARTS).map(|(seed, size)| content(size, seed));
        let parts: Vec<Vec<u8>> = parts.collect();
        self.read(what, "parts", &parts.concat()).await;
        let marked = self.store.find(self.bucket, &key("versions"), None).await;
        let marked = marked.err();
        assert!(
            matches!(marked, Some(store::Error::DeleteMarker { .. })),
            "{what}: {marked:?}"
        );
        let gone = self.store.find(self.bucket, &key("gone"), None).await.err();
        assert_eq!(gone, Some(store::Error::NoSuchKey), "{what}");
        self.check_versions(what).await;
        self.check_lists(what).await;
    }

    async fn check_versions(&self, what: &str) {
        let keys = list_of(self.bucket, "versions");
        let request = VersionsRequest {
            keys,
            after_version: None,
        };
        let page = self.store.list_versions(&request).await;
        let listed = page
            .unwrap_or_else(|error| panic!("{what}: {error}"))
            .entries;
        assert_eq!(listed.len(), VERSIONS.len() + 1, "{what}");
        for (entry, (size, seed)) in listed.iter().rev().zip(VERSIONS) {
            let ListedVersion::Version { head, .. } = entry else {
                panic!("{what}: {entry:?}");
            };
            let version = ("versions", Some(head.version));
            self.read_version(what, version, &content(size, seed)).await;
        }
    }

    async fn check_lists(&self, what: &str) {
        let page = self.store.list(&list_of(self.bucket, "")).await;
        let page = page.unwrap_or_else(|error| panic!("{what}: {error}"));
        let names: Vec<&str> = page.entries.iter().map(|entry| entry.name()).collect();
        let want = ["again", "empty", "file", "inline", "parts"];
        assert_eq!(names, want, "{what}");
        let uploads = UploadsRequest {
            bucket: self.bucket,
            prefix: String::new(),
            after: None,
            delimiter: None,
            entries_max: 100,
        };
        let page = self.store.list_uploads(&uploads).await;
        let page = page.unwrap_or_else(|error| panic!("{what}: {error}"));
        let [ListedUpload::Upload(name, id, _)] = page.entries.as_slice() else {
            panic!("{what}: {:?}", page.entries);
        };
        let parts = self.store.parts(self.bucket, &key(name), *id, 0, 100).await;
        let parts = parts.unwrap_or_else(|error| panic!("{what}: {error}"));
        let sizes: Vec<u64> = parts.iter().map(|part| part.extent.size).collect();
        let found = (name.as_str(), sizes.as_slice());
        assert_eq!(found, ("open", &[PARTS[0] as u64][..]), "{what}");
    }

    /// Reads every shard, and repairs what is damaged.
    pub(crate) async fn scrub(&self) -> Census {
        let mut scrub = self.store.walk(Depth::Shards, None);
        while scrub.step().await {}
        scrub.census()
    }

    /// Recounts and scrubs as upkeep does, until everything is whole and every drive votes. A scrub looks at all
    /// that a recount does: that is only for drives that are to vote.
    pub(crate) async fn make_whole(&self, what: &str) {
        let mut found = Vec::new();
        for _ in 0..ROUNDS_MAX {
            if !joining(&self.formed).is_empty() {
                found.push(self.recount().await);
            }
            let scrub = self.scrub().await;
            found.push(scrub);
            let seats = self.formed.seats();
            let votes = seats.filter(|seat| seat.status() == Status::Online).count();
            if scrub.is_healed() && votes == DRIVES {
                return self.compare_rows(what).await;
            }
        }
        let status: Vec<Status> = self.formed.sets[0]
            .seats
            .iter()
            .map(|drive| drive.status())
            .collect();
        panic!("{what}: not repaired: {status:?} {found:?}");
    }

    /// Lets drives vote that hold everything.
    async fn recount(&self) -> Census {
        // One that begins to join later has no seat until the next round admits it.
        let due = joining(&self.formed);
        admit(&self.formed, &self.ledger, &self.store).await;
        for drive in &due {
            let seat = store_seat(&self.formed, drive, &self.ledger);
            assert!(seat.is_some(), "a drive that joins was not admitted");
        }
        let mut recount = self.store.walk(Depth::Rows, None);
        while recount.step().await {}
        for drive in joining(&self.formed) {
            let seat = store_seat(&self.formed, &drive, &self.ledger);
            if seat.is_some_and(|seat| recount.sound().contains(&seat)) {
                activate(&self.ledger, &drive).await;
            }
        }
        recount.census()
    }

    /// Every drive has the same of each row: the store asks as few of them as it can.
    async fn compare_rows(&self, what: &str) {
        let mut copies: HashMap<(Vec<u8>, Order), Arc<Row>> = HashMap::new();
        for drive in self.formed.local() {
            let page = drive.scan(all_rows()).await.unwrap();
            let names = page.rows.iter().map(|row| row.register.clone());
            let mut names: Vec<_> = names.collect();
            names.dedup();
            for name in names {
                let register = &page.names[name.start as usize..name.end as usize];
                let request = RowsRequest {
                    raise: None,
                    slot: Slot::new(0),
                    register: Arc::new(Register::from_bytes(register).unwrap()),
                    want: Want::All,
                };
                for answer in drive.rows(request).await.unwrap() {
                    let row = answer.row.unwrap_or_else(|| panic!("{what}: no row"));
                    let first = copies
                        .entry((register.to_vec(), answer.head.order))
                        .or_insert_with(|| Arc::clone(&row));
                    assert_eq!(*first, row, "{what}");
                }
            }
        }
    }

    pub(crate) async fn stop(self) {
        self.ledger.close().await;
        drop((self.store, self.ledger));
        self.formed.close().await;
        release(&self.formed).await;
    }
}

/// Frees the drives for the next start, as the end of a process does: tasks may hold their seats for a while yet.
pub(crate) async fn release(formed: &Formed) {
    for drive in formed.own().filter_map(|seat| seat.leave("stopped")) {
        let freed = tokio::task::spawn_blocking(move || reseat::close(drive));
        freed.await.unwrap();
    }
}
