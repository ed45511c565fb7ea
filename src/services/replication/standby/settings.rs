//! Copies the buckets, bucket settings and identities that have changed to the standby.

use std::collections::BTreeMap;
use std::time::Duration;

use cluster_state::{
    Bucket, ChangeToken, ClusterState, Command, Identities, MasterKeyState, PreparedBucket,
    ProposeError, SiteChange, StandbySite, State,
};
use migrate::{STATE_BUCKET, SettingsCopier};
use tokio::time::Instant;

use super::Error;

/// How often everything is compared, to undo changes that were made on the standby.
const COMPARE_INTERVAL: Duration = Duration::from_secs(3600);
/// How often a copy that left exceptions is repeated.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);

/// What is copied in one step, in the order of the steps.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Scope {
    MasterKeys,
    Identities,
    DeletedBucket(String),
    Bucket(String),
    /// The buckets that only the standby has. They are reported, and kept.
    ExtraBuckets,
}

/// Changes whenever the content of a [`Scope`] does.
#[derive(PartialEq)]
enum Revision {
    MasterKeys(ChangeToken<MasterKeyState>),
    Identities(ChangeToken<Identities>),
    Constant,
    Bucket(Box<Bucket>),
}

struct Copied {
    revision: Revision,
    exceptions: Vec<String>,
    expires: Instant,
}

/// What this leader has copied. A new leader compares everything.
#[derive(Default)]
pub(super) struct CopiedSettings(BTreeMap<Scope, Copied>);

fn revision(scope: &Scope, state: &State) -> Option<Revision> {
    let deleted = &state.sites.standby.as_ref()?.deleted_buckets;
    match scope {
        Scope::MasterKeys => Some(Revision::MasterKeys(state.keys.change_token())),
        Scope::Identities => Some(Revision::Identities(state.identities.change_token())),
        Scope::DeletedBucket(name) => deleted.contains(name).then_some(Revision::Constant),
        Scope::ExtraBuckets => Some(Revision::Constant),
        // The record of a migration would make the standby's versions count as migrated ones.
        Scope::Bucket(name) if deleted.contains(name) || name == STATE_BUCKET => None,
        Scope::Bucket(name) => {
            let mut bucket = state.buckets.get(name)?.clone();
            bucket.replication = None;
            Some(Revision::Bucket(Box::new(bucket)))
        }
    }
}

impl CopiedSettings {
    /// Returns the scopes that have changed since their last copy, or are due for another.
    pub(super) fn outdated(&mut self, state: &State, site: &StandbySite) -> Vec<Scope> {
        let now = Instant::now();
        self.0.retain(|scope, entry| {
            now < entry.expires && revision(scope, state).as_ref() == Some(&entry.revision)
        });
        let deleted = site
            .deleted_buckets
            .iter()
            .cloned()
            .map(Scope::DeletedBucket);
        let buckets = state.buckets.keys().cloned().map(Scope::Bucket);
        let all = [Scope::MasterKeys, Scope::Identities]
            .into_iter()
            .chain(deleted)
            .chain(buckets)
            .chain([Scope::ExtraBuckets]);
        // A deletion can end an exception.
        if site
            .deleted_buckets
            .iter()
            .any(|name| !self.0.contains_key(&Scope::DeletedBucket(name.clone())))
        {
            self.0.remove(&Scope::ExtraBuckets);
        }
        all.filter(|scope| !self.0.contains_key(scope) && revision(scope, state).is_some())
            .collect()
    }

    pub(super) fn exceptions(&self) -> impl Iterator<Item = String> {
        self.0.values().flat_map(|entry| entry.exceptions.clone())
    }

    /// Returns whether a bucket is not copied, for a reason that is documented or reported.
    pub(super) fn is_excluded(&self, name: &str, state: &State) -> bool {
        let is_attached = state
            .buckets
            .get(name)
            .and_then(Bucket::standby_target)
            .is_some();
        let has_failed = |scope| {
            self.0
                .get(&scope)
                .is_some_and(|entry| !entry.exceptions.is_empty())
        };
        let mut scopes = [Scope::Bucket, Scope::DeletedBucket].into_iter();
        name == STATE_BUCKET
            || !is_attached && scopes.any(|scope| has_failed(scope(name.to_owned())))
    }

    pub(super) async fn copy(
        &mut self,
        scope: Scope,
        copier: &SettingsCopier,
        cluster_state: &ClusterState,
        site: &StandbySite,
    ) -> Result<(), Error> {
        // A former leader must not remove a bucket that its successor has created again.
        cluster_state.barrier().await?;
        let state = cluster_state.view();
        let Some(revision) = revision(&scope, &state) else {
            return Ok(());
        };
        let (exceptions, change) = match (&scope, &revision) {
            (Scope::Bucket(name), Revision::Bucket(bucket))
                if state
                    .buckets
                    .get(name)
                    .and_then(Bucket::standby_target)
                    .is_none() =>
            {
                prepare_bucket(name, bucket, copier, site, cluster_state.now().as_millis()).await?
            }
            (Scope::Bucket(name), _) => (copier.copy_bucket(name).await?, None),
            (Scope::ExtraBuckets, _) => (find_extra_buckets(copier, cluster_state).await?, None),
            (Scope::MasterKeys, _) => (copier.create_master_keys().await?, None),
            (Scope::Identities, _) => (copier.copy_identities().await?, None),
            (Scope::DeletedBucket(name), _) => {
                let exceptions = copier.remove_bucket(name).await?;
                let change = exceptions
                    .is_empty()
                    .then(|| SiteChange::ConfirmDeletion(name.clone()));
                (exceptions, change)
            }
        };
        if let Some(change) = change {
            match cluster_state.propose(Command::Sites(change)).await {
                // The bucket is being deleted. The next round finds the scope outdated.
                Err(ProposeError::Rejected(_)) => return Ok(()),
                result => result?,
            };
            if let Scope::DeletedBucket(bucket) = &scope {
                tracing::info!(bucket, "removed a deleted bucket from the standby");
                return Ok(());
            }
        }
        // An exception would mark the standby as incomplete, and block a switch.
        if let (Scope::Bucket(bucket), Revision::Bucket(settings)) = (&scope, &revision)
            && settings.has_acls()
        {
            tracing::warn!(
                bucket,
                "ACLs are not copied to the standby; set them again after a promotion"
            );
        }
        let interval = if exceptions.is_empty() {
            COMPARE_INTERVAL
        } else {
            RETRY_INTERVAL
        };
        let expires = Instant::now() + interval;
        self.0.insert(
            scope,
            Copied {
                revision,
                exceptions,
                expires,
            },
        );
        Ok(())
    }
}

async fn find_extra_buckets(
    copier: &SettingsCopier,
    cluster_state: &ClusterState,
) -> Result<Vec<String>, Error> {
    let names = copier.list_buckets().await?;
    let state = cluster_state.view();
    let is_deleted = |name| {
        state
            .sites
            .standby
            .iter()
            .any(|site| site.deleted_buckets.contains::<str>(name))
    };
    let extra = names
        .iter()
        .filter(|name| !state.buckets.contains_key(name) && !is_deleted(name.as_str()));
    Ok(extra
        .map(|name| format!("bucket {name}: exists only on the standby"))
        .collect())
}

/// Creates a bucket on the standby. Returns the exceptions, and the change that attaches it.
async fn prepare_bucket(
    name: &str,
    bucket: &Bucket,
    copier: &SettingsCopier,
    site: &StandbySite,
    now_ms: u64,
) -> Result<(Vec<String>, Option<SiteChange>), Error> {
    let has_versions = copier.has_versions(name).await?;
    if has_versions && bucket.created_ms > site.since_ms {
        let exception = format!(
            "bucket {name}: is not copied, because the standby has an unrelated bucket of that name"
        );
        return Ok((vec![exception], None));
    }
    let exceptions = copier.copy_bucket(name).await?;
    let bucket = PreparedBucket {
        name: name.to_owned(),
        id: bucket.id().as_u64(),
        has_versions,
    };
    Ok((
        exceptions,
        Some(SiteChange::AttachBucket {
            standby: site.id,
            bucket,
            now_ms,
        }),
    ))
}
