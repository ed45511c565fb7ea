//! Checks version histories and listings against a model, while drives fail and return.

use std::collections::BTreeMap;

use drive::Fault;
use proptest::prelude::{ProptestConfig, Strategy, any, proptest};
use proptest::{collection, option, prop_oneof, sample};
use store::{Error, ListedVersion, PutParams, Store, Versioning, VersionsRequest};
use types::VersionId;

use crate::fixture::{
    Fixture, content, delete_version, get, get_version, in_paused_time, list_request, put,
    put_params, quiesce, try_put,
};

/// A version in the model.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct ModelVersion {
    version: VersionId,
    /// `None` for a delete marker.
    size: Option<u64>,
}

/// Keys with their versions, newest first.
type Model = BTreeMap<String, Vec<ModelVersion>>;

/// A key with a version and its is-latest flag, or a common prefix.
type Entry = (String, Option<(ModelVersion, bool)>);

/// Returns the entries and the truncation flag that S3 would return.
fn expected_page(model: &Model, request: &VersionsRequest) -> (Vec<Entry>, bool) {
    let keys = &request.keys;
    let after = keys.after.as_deref().unwrap_or("");
    let mut entries: Vec<Entry> = Vec::new();
    for (key, versions) in model {
        let Some(rest) = key.strip_prefix(&keys.prefix) else {
            continue;
        };
        let prefix_end = keys.delimiter.as_ref();
        let prefix_end =
            prefix_end.and_then(|delimiter| Some(rest.find(delimiter.as_str())? + delimiter.len()));
        if let Some(end) = prefix_end {
            let entry = (key[..keys.prefix.len() + end].to_owned(), None);
            let before = entry.0.as_str() <= after || after.starts_with(&entry.0);
            if !versions.is_empty() && !before && entries.last() != Some(&entry) {
                entries.push(entry);
            }
            continue;
        }
        let marker = request.after_version.filter(|_| key == after);
        let from = match marker {
            Some(marker) => versions
                .iter()
                .position(|known| known.version == marker)
                .map_or(0, |index| index + 1),
            None if key.as_str() <= after => versions.len(),
            None => 0,
        };
        for (index, known) in versions.iter().enumerate().skip(from) {
            entries.push((key.clone(), Some((*known, index == 0))));
        }
    }
    let truncated = entries.len() > keys.max_entries && keys.max_entries > 0;
    entries.truncate(keys.max_entries);
    (entries, truncated)
}

async fn list_page(store: &Store, request: &VersionsRequest) -> (Vec<Entry>, bool) {
    let page = store.list_versions(request).await.unwrap();
    let entry = |entry: &ListedVersion| match entry {
        ListedVersion::Version {
            key,
            header,
            latest,
        } => {
            let known = ModelVersion {
                version: header.version,
                size: (!entry.is_marker()).then_some(header.size),
            };
            (key.to_string(), Some((known, *latest)))
        }
        ListedVersion::Prefix(prefix) => (prefix.clone(), None),
    };
    (page.entries.iter().map(entry).collect(), page.truncated)
}

/// Checks every page, using the last entry of each as the next marker.
async fn check_pages(store: &Store, model: &Model, mut request: VersionsRequest) {
    loop {
        let got = list_page(store, &request).await;
        assert_eq!(got, expected_page(model, &request), "{request:?}");
        let (Some((name, last)), true) = (got.0.last(), got.1) else {
            return;
        };
        request.keys.after = Some(name.clone());
        request.after_version = last.map(|(known, _)| known.version);
    }
}

#[derive(Debug, Clone)]
enum Step {
    Put(String, usize),
    Delete(String),
    /// One of the key's versions.
    DeleteVersion(String, sample::Index),
    Switch(Versioning),
    /// This drive goes offline, and the previous one returns.
    Offline(usize),
    /// Another process takes over.
    Restart,
    Quiesce,
}

fn names() -> impl Strategy<Value = String> {
    let name = vec!["a", "a/", "a/b", "a/b/c", "b", "b/x", "//", "ü"];
    sample::select(name).prop_map(str::to_owned)
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let modes = sample::select(vec![Versioning::Enabled, Versioning::Suspended]);
    let step = prop_oneof![
        8 => (names(), 0..40usize).prop_map(|(name, size)| Step::Put(name, size)),
        3 => names().prop_map(Step::Delete),
        3 => (names(), any::<sample::Index>()).prop_map(|(name, index)| Step::DeleteVersion(name, index)),
        2 => modes.prop_map(Step::Switch),
        1 => (0..4usize).prop_map(Step::Offline),
        1 => any::<()>().prop_map(|()| Step::Restart),
        1 => any::<()>().prop_map(|()| Step::Quiesce),
    ];
    collection::vec(step, 1..60)
}

fn requests() -> impl Strategy<Value = VersionsRequest> {
    let delimiter = option::of(sample::select(vec!["/", "b", "//"]));
    let prefix = option::of(sample::select(vec!["a", "a/", "b", "x"]));
    (prefix, option::of(names()), delimiter, 0..12usize).prop_map(
        |(prefix, after, delimiter, max_entries)| {
            let mut keys = list_request(prefix.unwrap_or_default(), delimiter, max_entries);
            keys.after = after;
            VersionsRequest {
                keys,
                after_version: None,
            }
        },
    )
}

/// A bucket with its model.
struct Bucket {
    mode: Versioning,
    model: Model,
}

impl Bucket {
    async fn put(&mut self, store: &Store, name: &str, size: usize) {
        let put = PutParams {
            versioning: self.mode,
            ..put_params(size)
        };
        let bytes = content(size, size as u64);
        let written = try_put(store, name, &put, &bytes).await.unwrap();
        self.add(name, written.version, Some(size as u64));
    }

    fn add(&mut self, name: &str, version: VersionId, size: Option<u64>) {
        let expect_null = self.mode != Versioning::Enabled;
        assert_eq!(version == VersionId::Null, expect_null);
        let versions = self.model.entry(name.to_owned()).or_default();
        versions.retain(|known| known.version != version);
        versions.insert(0, ModelVersion { version, size });
    }

    async fn delete(&mut self, store: &Store, name: &str) {
        let result = delete_version(store, name, self.mode, None).await.unwrap();
        if self.mode == Versioning::Off {
            self.model.remove(name);
        } else {
            assert!(result.marker);
            self.add(name, result.version.unwrap(), None);
        }
    }

    async fn delete_version(&mut self, store: &Store, name: &str, index: sample::Index) {
        let versions = self.model.entry(name.to_owned()).or_default();
        if versions.is_empty() {
            return;
        }
        let deleted = versions.remove(index.index(versions.len()));
        let result = delete_version(store, name, self.mode, Some(deleted.version)).await;
        let result = result.unwrap();
        assert_eq!(result.version, Some(deleted.version));
        assert_eq!(result.marker, deleted.size.is_none());
    }

    /// Reads every version by its ID, and the current version of every key.
    async fn check_reads(&self, store: &Store) {
        for (name, versions) in &self.model {
            for known in versions {
                let read = get_version(store, name, Some(known.version)).await;
                match known.size {
                    Some(size) => {
                        let size = usize::try_from(size).unwrap();
                        assert_eq!(read, Ok(content(size, size as u64)), "{name} {known:?}");
                    }
                    None => assert!(matches!(read, Err(Error::DeleteMarker { .. }))),
                }
            }
            let current = get(store, name).await;
            match versions.first() {
                Some(known) if known.size.is_some() => assert!(current.is_ok()),
                Some(_) => assert!(matches!(current, Err(Error::DeleteMarker { .. }))),
                None => assert_eq!(current, Err(Error::NoSuchKey)),
            }
        }
    }
}

async fn run_case(steps: Vec<Step>, requests: Vec<VersionsRequest>) {
    let fixture = Fixture::new(2, 2);
    let mut epoch = 1;
    let mut store = fixture.store(epoch);
    let mut bucket = Bucket {
        mode: Versioning::Off,
        model: Model::new(),
    };
    for step in steps {
        match step {
            Step::Put(name, size) => bucket.put(&store, &name, size).await,
            Step::Delete(name) => bucket.delete(&store, &name).await,
            Step::DeleteVersion(name, index) => bucket.delete_version(&store, &name, index).await,
            Step::Switch(mode) => bucket.mode = mode,
            Step::Offline(drive_index) => {
                fixture
                    .drives
                    .iter()
                    .for_each(|drive| drive.clear_fault(Fault::Offline));
                fixture.drives[drive_index].inject_fault(Fault::Offline);
            }
            Step::Restart => {
                epoch += 1;
                store = fixture.store(epoch);
            }
            Step::Quiesce => quiesce().await,
        }
    }
    for request in requests {
        let got = list_page(&store, &request).await;
        assert_eq!(got, expected_page(&bucket.model, &request), "{request:?}");
        let mut paged = request;
        paged.keys.after = None;
        paged.keys.max_entries = paged.keys.max_entries.max(1);
        check_pages(&store, &bucket.model, paged).await;
    }
    bucket.check_reads(&store).await;
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(150))]
    #[test]
    fn version_listing_matches_model(
        steps in steps(),
        requests in collection::vec(requests(), 1..8),
    ) {
        in_paused_time(run_case(steps, requests));
    }
}

fn list_all_request() -> VersionsRequest {
    VersionsRequest {
        keys: list_request("", None, 1_000),
        after_version: None,
    }
}

fn versioned_params(size: usize) -> PutParams {
    PutParams {
        versioning: Versioning::Enabled,
        ..put_params(size)
    }
}

#[tokio::test(start_paused = true)]
async fn stale_drive_hides_no_version_or_deletion() {
    for stale in 0..4 {
        let fixture = Fixture::new(2, 2);
        let store = fixture.store(1);
        put(&store, "k", b"null").await;
        let first = try_put(&store, "k", &versioned_params(5), b"first")
            .await
            .unwrap();
        quiesce().await;
        fixture.drives[stale].inject_fault(Fault::Offline);
        let second = try_put(&store, "k", &versioned_params(6), b"second")
            .await
            .unwrap();
        let deleted = delete_version(&store, "k", Versioning::Enabled, Some(first.version)).await;
        deleted.unwrap();
        let null = Some(VersionId::Null);
        delete_version(&store, "k", Versioning::Enabled, null)
            .await
            .unwrap();
        let marker = delete_version(&store, "k", Versioning::Enabled, None)
            .await
            .unwrap();
        quiesce().await;
        fixture.drives[stale].clear_fault(Fault::Offline);
        let version_ids = |(entries, _): (Vec<Entry>, bool)| -> Vec<VersionId> {
            entries
                .iter()
                .filter_map(|(_, entry)| Some(entry.as_ref()?.0.version))
                .collect()
        };
        let expected_ids = vec![marker.version.unwrap(), second.version];
        assert_eq!(
            version_ids(list_page(&store, &list_all_request()).await),
            expected_ids,
            "{stale}"
        );
        // The same holds for a process without local commit watermarks.
        let other = fixture.store(2);
        assert_eq!(
            version_ids(list_page(&other, &list_all_request()).await),
            expected_ids,
            "{stale}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn version_listing_fails_without_read_quorum() {
    let fixture = Fixture::new(2, 2);
    let store = fixture.store(1);
    try_put(&store, "k", &versioned_params(1), b"x")
        .await
        .unwrap();
    quiesce().await;
    fixture.drives[..2]
        .iter()
        .for_each(|drive| drive.inject_fault(Fault::Offline));
    assert_eq!(
        list_page(&store, &list_all_request()).await.0.len(),
        1,
        "R = 2 drives respond"
    );
    fixture.drives[2].inject_fault(Fault::ReadError);
    let failed = store.list_versions(&list_all_request()).await;
    assert!(matches!(failed, Err(Error::Unavailable(_))));
}

/// A put reaches one drive, its leaseholder crashes, and the next one proves it void. It must not
/// be listed even after that drive returns.
#[tokio::test(start_paused = true)]
async fn void_version_does_not_reappear_between_others() {
    for size in [3, 200 << 10] {
        let fixture = Fixture::new(2, 2);
        let older = fixture.store(1);
        let bytes = content(size, 1);
        let first = try_put(&older, "k", &versioned_params(size), &bytes)
            .await
            .unwrap();
        quiesce().await;
        for drive_index in [0, 1, 2] {
            fixture.drives[drive_index].inject_fault(Fault::Stall);
        }
        let task = {
            let older = older.clone();
            let bytes = content(size, 2);
            tokio::spawn(async move {
                try_put(&older, "k", &versioned_params(bytes.len()), &bytes).await
            })
        };
        tokio::time::sleep(std::time::Duration::from_secs(1)).await;
        task.abort();
        drop(older);
        fixture.crash();
        fixture
            .drives
            .iter()
            .for_each(|drive| drive.clear_fault(Fault::Stall));
        fixture.drives[3].inject_fault(Fault::Offline);
        let newer = fixture.store(2);
        let last = try_put(&newer, "k", &versioned_params(size), &content(size, 3))
            .await
            .unwrap();
        quiesce().await;
        fixture.drives[3].clear_fault(Fault::Offline);
        let store = fixture.store(3);
        let (entries, _) = list_page(&store, &list_all_request()).await;
        let version_ids: Vec<_> = entries
            .iter()
            .filter_map(|(_, entry)| Some(entry.as_ref()?.0.version))
            .collect();
        assert_eq!(version_ids, [last.version, first.version], "{size}");
        assert_eq!(
            get_version(&store, "k", Some(first.version)).await,
            Ok(bytes)
        );
    }
}

#[tokio::test(start_paused = true)]
async fn fenced_leaseholder_adds_no_version() {
    let fixture = Fixture::new(2, 2);
    let older = fixture.store(1);
    let newer = fixture.store(2);
    try_put(&older, "k", &versioned_params(1), b"1")
        .await
        .unwrap();
    let second = try_put(&newer, "k", &versioned_params(1), b"2")
        .await
        .unwrap();
    for versioning in [Versioning::Enabled, Versioning::Suspended] {
        let put = PutParams {
            versioning,
            ..put_params(1)
        };
        let rejected = try_put(&older, "k", &put, b"3").await;
        assert!(
            matches!(rejected, Err(Error::Unavailable(_))),
            "{rejected:?}"
        );
        let rejected = delete_version(&older, "k", versioning, None).await;
        assert!(
            matches!(rejected, Err(Error::Unavailable(_))),
            "{rejected:?}"
        );
        let by_id = delete_version(&older, "k", versioning, Some(second.version)).await;
        assert!(matches!(by_id, Err(Error::Unavailable(_))), "{by_id:?}");
    }
    quiesce().await;
    let (entries, _) = list_page(&newer, &list_all_request()).await;
    assert_eq!(entries.len(), 2);
    assert_eq!(
        list_page(&older, &list_all_request()).await.0,
        entries,
        "any node lists"
    );
}

/// Regression test: recovering an undecided version reads the whole history, and must not return
/// the newest version instead.
#[tokio::test(start_paused = true)]
async fn read_and_delete_of_undecided_version_affect_only_that_version() {
    let fixture = Fixture::new(2, 2);
    let store = fixture.store(1);
    fixture.drives[2].inject_fault(Fault::Offline);
    let first = try_put(&store, "k", &versioned_params(5), b"first")
        .await
        .unwrap();
    let second = try_put(&store, "k", &versioned_params(6), b"second")
        .await
        .unwrap();
    // Two of the three online drives have it, none has marked it committed, and W is 3.
    fixture.drives[2].clear_fault(Fault::Offline);
    fixture.drives[0].inject_fault(Fault::Offline);
    let store = fixture.store(2);
    let read = get_version(&store, "k", Some(first.version)).await;
    assert_eq!(read, Ok(b"first".to_vec()));
    let store = fixture.store(3);
    fixture.drives[0].clear_fault(Fault::Offline);
    let deleted = delete_version(&store, "k", Versioning::Enabled, Some(first.version)).await;
    deleted.unwrap();
    let read = get_version(&store, "k", Some(first.version)).await;
    assert_eq!(read, Err(Error::NoSuchVersion));
    let read = get_version(&store, "k", Some(second.version)).await;
    assert_eq!(read, Ok(b"second".to_vec()));
}
