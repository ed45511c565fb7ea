//! Lists what a recovery command would drop, and asks the operator before it does.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::io::{IsTerminal, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use cluster_state::{LocalRaftState, State, StateCipher};
use drive::{
    DamagePolicy, Drive, DriveFormat, KeySpace, LocalDrive, Options, RecordKey, Scan,
    VersionSelector,
};
use node_drives::discovery::DriveDiscovery;
use node_drives::error::SecretError;
use node_drives::topology::Topology;
use server_config::LossConsent;
use tokio::task::block_in_place;
use types::{NamespaceId, RecordKind};

/// Records per page when scanning for objects without a bucket.
const SCAN_PAGE_LEN: usize = 256;

/// Why a recovery command stopped before dropping data.
#[derive(Debug, thiserror::Error)]
pub enum LossError {
    /// The operator did not agree.
    #[error(
        "recovery would drop the data listed above: confirm it on a terminal, or pass --accept-data-loss"
    )]
    NotConfirmed,
    /// A drive cannot be examined or changed.
    #[error("{}: {source}", path.display())]
    Drive {
        /// The drive's directory.
        path: PathBuf,
        /// The cause.
        source: drive::Error,
    },
    /// The drives cannot be decrypted.
    #[error(transparent)]
    Secret(#[from] SecretError),
    /// The cluster state on a drive was written by a newer release.
    #[error(transparent)]
    ClusterState(#[from] cluster_state::Error),
    /// The list or the prompt failed.
    #[error("cannot ask for confirmation: {0}")]
    Terminal(#[from] io::Error),
}

fn drive_error(path: &Path) -> impl Fn(drive::Error) -> LossError {
    move |source| LossError::Drive {
        path: path.to_owned(),
        source,
    }
}

/// Discards the unrepairable metadata of standalone drives, after listing the affected objects
/// and obtaining consent. `backup` is the cluster state that is about to be restored.
pub(crate) async fn discard_damage(
    discovery: &DriveDiscovery,
    backup: Option<&State>,
    consent: LossConsent,
) -> Result<(), LossError> {
    let mut drives = discovery.deployment_drives();
    drives.retain(|(_, formatted)| formatted.standalone && !discovery.has_parity());
    for (path, DriveFormat { identity, .. }) in drives {
        let history = discovery.secret_history()?;
        let open = |on_damage| {
            let options = Options {
                on_damage,
                ..Options::new(history.first().drive_secret())
            };
            block_in_place(|| LocalDrive::open(path, identity, &options))
        };
        // The command reports such a drive when it opens all of them, and discards nothing on it.
        let Ok(drive) = open(DamagePolicy::Inspect) else {
            continue;
        };
        let Some(loss) = block_in_place(|| drive.assess_loss()).map_err(drive_error(path))? else {
            continue;
        };
        let cipher = StateCipher::with_history(history.clone());
        let local_state =
            LocalRaftState::read_accepting_stale(vec![Arc::new(drive)], &cipher).await;
        if let Err(error @ cluster_state::Error::TooNew(_)) = local_state {
            return Err(error.into());
        }
        let state = local_state.ok().map(|local_state| local_state.state());
        let state = state.filter(|state| !state.deployment.is_empty());
        let names = bucket_names(state.as_deref().into_iter().chain(backup));
        let heading = format!("{} is damaged: {}.", path.display(), loss.cause);
        list_objects(&heading, &loss.objects, &names)?;
        if state.is_none() && backup.is_none() && discovery.dir_count() == 1 {
            writeln!(
                io::stdout(),
                "The cluster state is damaged too, so every bucket may be lost. If you have a \
                 backup, run `sarsen cluster-state restore` first."
            )?;
        }
        writeln!(
            io::stdout(),
            "Writes, deletes and cluster state changes that only the damaged blocks recorded \
             cannot be listed, and are undone."
        )?;
        confirm(consent)?;
        let drive = open(DamagePolicy::Discard).map_err(drive_error(path))?;
        block_in_place(|| drive.discard_damaged_blocks().map(|()| drive.close()))
            .map_err(drive_error(path))?;
    }
    Ok(())
}

/// Obtains consent if replacing the cluster state by `next` drops buckets, or leaves objects on
/// this node's drives without one. `previous` is `None` if the current state is unreadable.
pub(crate) async fn confirm_buckets(
    topology: &Topology,
    previous: Option<&State>,
    next: &State,
    consent: LossConsent,
) -> Result<(), LossError> {
    let names = bucket_names(previous);
    let retained = bucket_names([next]);
    let dropped = names.iter().filter(|(id, _)| !retained.contains_key(id));
    let mut findings: Vec<String> = dropped
        .map(|(_, name)| format!("Bucket {name} will be dropped."))
        .collect();
    if previous.is_none() {
        findings.push(
            "The cluster state is unreadable: buckets newer than the backup will be dropped."
                .into(),
        );
    }
    let mut orphans = BTreeSet::new();
    for drive in topology.open_drives() {
        if let Err(error) = find_orphans(&drive, &retained, &mut orphans).await {
            findings.push(format!(
                "{} could not be checked: {error}.",
                drive.path().display()
            ));
        }
    }
    if !orphans.is_empty() {
        findings.push("The recovered cluster state lacks buckets that hold objects.".into());
    }
    if findings.is_empty() {
        return Ok(());
    }
    list_objects(&findings.join("\n"), &Vec::from_iter(orphans), &names)?;
    confirm(consent)
}

/// Bucket names by ID.
type BucketNames<'a> = BTreeMap<u64, &'a str>;

fn bucket_names<'a>(states: impl IntoIterator<Item = &'a State>) -> BucketNames<'a> {
    let states = states.into_iter();
    let buckets = states.flat_map(|state| state.buckets.with_internal());
    buckets.map(|(name, id)| (id.as_u64(), name)).collect()
}

/// Collects the objects on a drive that are in none of `buckets`.
async fn find_orphans(
    drive: &LocalDrive,
    buckets: &BucketNames<'_>,
    orphans: &mut BTreeSet<RecordKey>,
) -> Result<(), drive::Error> {
    let mut next = Some(Vec::new());
    while let Some(mut start) = next {
        let bucket = start.first_chunk().map(|id| u64::from_be_bytes(*id));
        // The top byte is the namespace.
        if let Some(known) = bucket.filter(|id| buckets.contains_key(&(id & (u64::MAX >> 8)))) {
            start = known.saturating_add(1).to_be_bytes().to_vec();
        }
        let scan = Scan {
            start,
            prefix: Vec::new(),
            delimiter: None,
            selector: VersionSelector::All,
            max_records: SCAN_PAGE_LEN,
            membership: types::Epoch::default(),
        };
        let page = drive.scan(scan).await?;
        let mut versions = BTreeSet::new();
        for record in &page.records {
            // The first record of a version is its newest.
            if versions.insert((record.record_key.start, record.header.version))
                && record.header.kind == RecordKind::Object
                && let Some(name) = page
                    .key_bytes
                    .get(record.record_key.start as usize..record.record_key.end as usize)
                && let Some(record_key) = RecordKey::from_bytes(name)
                && record_key.space() == KeySpace::Objects
                && !buckets.contains_key(&record_key.bucket().as_u64())
            {
                orphans.insert(record_key.in_namespace(NamespaceId::ZERO));
            }
        }
        next = page.next;
    }
    Ok(())
}

fn list_objects(heading: &str, objects: &[RecordKey], names: &BucketNames<'_>) -> io::Result<()> {
    let mut out = io::stdout().lock();
    writeln!(
        out,
        "{heading}\nObjects that lose one or more versions: {}",
        objects.len()
    )?;
    for object in objects {
        let id = object.bucket().as_u64();
        let key = String::from_utf8_lossy(object.key());
        match names.get(&id) {
            Some(bucket) => writeln!(out, "  {bucket}/{}", key.escape_debug())?,
            None => writeln!(out, "  (unknown bucket {id})/{}", key.escape_debug())?,
        }
    }
    Ok(())
}

fn confirm(consent: LossConsent) -> Result<(), LossError> {
    if consent == LossConsent::Given {
        return Ok(());
    }
    let mut response = String::new();
    if io::stdin().is_terminal() {
        write!(io::stderr(), "Drop this data? Type 'yes' to continue: ")?;
        io::stdin().read_line(&mut response)?;
    }
    (response.trim() == "yes")
        .then_some(())
        .ok_or(LossError::NotConfirmed)
}
