//! Copies the buckets, bucket settings and identities that have changed to the standby.
//!
//! All that a round copies comes from one view of the cluster state. A mixture of two could grant
//! what neither does.

use std::collections::BTreeMap;
use std::time::Duration;

use ::settings::table::{api, limits};
use cluster_state::{
    AccessCopy, Bucket, ChangeToken, ClusterState, Command, FormatLevel, Identities,
    MasterKeyState, PreparedBucket, ProposeError, SiteChange, StandbySite, State, TagQuotas,
};
use iam::{Iam, RootKeys};
use migrate::{PrimarySettings, STATE_BUCKET, SettingsCopier};
use serde_json::json;
use tokio::time::Instant;

use super::Error;

/// How often everything is compared, to undo changes that were made on the standby.
const COMPARE_INTERVAL: Duration = Duration::from_secs(3600);
/// How often a copy that left exceptions is repeated.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);

/// A part of the settings that is copied whenever it has changed.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Scope {
    MasterKeys,
    /// The identities, and the server settings that restrict access.
    Identities,
    DeletedBucket(String),
    Bucket(String),
    TagQuotas,
    /// The buckets that only the standby has. They are reported, and kept.
    ExtraBuckets,
}

/// The server settings that take away access which the copied records grant.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Restrictions {
    blocks_public_access: bool,
    disables_root: bool,
}

impl Restrictions {
    /// Returns those that this node enforces.
    pub(super) fn of_node(iam: &Iam) -> Self {
        Self {
            blocks_public_access: iam.guardrails().blocks_public_access,
            disables_root: iam.is_root_disabled(),
        }
    }

    /// Adds the stored ones, which this node may not have applied yet.
    fn with_stored(self, state: &State) -> Self {
        let stored = ::settings::Settings::from_stored(&state.settings.current.text);
        Self {
            blocks_public_access: self.blocks_public_access
                || stored.get(&limits::BLOCK_PUBLIC_ACCESS) == Some(true),
            disables_root: self.disables_root || stored.get(&api::ROOT_ACCESS) == Some(false),
        }
    }
}

/// The primary's settings at one instant.
#[derive(Clone, Copy)]
pub(super) struct Primary<'a> {
    pub(super) state: &'a State,
    pub(super) site: &'a StandbySite,
    pub(super) restrictions: Restrictions,
}

/// Changes whenever the content of a [`Scope`] does.
#[derive(PartialEq)]
enum Revision {
    MasterKeys(ChangeToken<MasterKeyState>),
    Identities(
        ChangeToken<Identities>,
        ChangeToken<cluster_state::Settings>,
        Restrictions,
    ),
    Constant,
    TagQuotas(ChangeToken<TagQuotas>),
    Bucket(Box<Bucket>, Restrictions),
}

struct Copied {
    revision: Revision,
    exceptions: Vec<String>,
    expires: Instant,
}

/// What this leader has copied. A new leader compares everything.
#[derive(Default)]
pub(super) struct CopiedSettings {
    scopes: BTreeMap<Scope, Copied>,
    /// The latest copy. Below format level 10, the cluster state does not record it.
    access: Option<AccessCopy>,
}

impl Primary<'_> {
    fn revision(self, scope: &Scope) -> Option<Revision> {
        let Self {
            state,
            site,
            restrictions,
        } = self;
        let deleted = &site.deleted_buckets;
        match scope {
            Scope::MasterKeys => Some(Revision::MasterKeys(state.keys.change_token())),
            Scope::Identities => Some(Revision::Identities(
                state.identities.change_token(),
                state.settings.change_token(),
                restrictions,
            )),
            Scope::DeletedBucket(name) => deleted.contains(name).then_some(Revision::Constant),
            Scope::ExtraBuckets => Some(Revision::Constant),
            Scope::TagQuotas => Some(Revision::TagQuotas(state.tag_quotas.change_token())),
            // The record of a migration would make the standby's versions count as migrated ones.
            Scope::Bucket(name) if deleted.contains(name) || name == STATE_BUCKET => None,
            Scope::Bucket(name) => {
                let mut bucket = state.buckets.get(name)?.clone();
                bucket.replication = None;
                Some(Revision::Bucket(Box::new(bucket), restrictions))
            }
        }
    }
}

impl CopiedSettings {
    /// Returns the scopes that have changed since their last copy, or are due for another.
    pub(super) fn outdated(&mut self, primary: Primary<'_>) -> Vec<Scope> {
        let now = Instant::now();
        let scopes = &mut self.scopes;
        scopes.retain(|scope, entry| {
            now < entry.expires && primary.revision(scope).as_ref() == Some(&entry.revision)
        });
        let deleted = primary.site.deleted_buckets.iter().cloned();
        let deleted = Vec::from_iter(deleted.map(Scope::DeletedBucket));
        // A deletion can end an exception.
        if deleted.iter().any(|scope| !scopes.contains_key(scope)) {
            scopes.remove(&Scope::ExtraBuckets);
        }
        let buckets = primary.state.buckets.keys().cloned().map(Scope::Bucket);
        let all = [Scope::MasterKeys, Scope::Identities]
            .into_iter()
            .chain(deleted)
            .chain(buckets)
            .chain([Scope::TagQuotas, Scope::ExtraBuckets]);
        all.filter(|scope| !scopes.contains_key(scope) && primary.revision(scope).is_some())
            .collect()
    }

    /// Returns what differs on the standby, apart from versions.
    pub(super) fn exceptions(&self, state: &State, iam: &Iam) -> Vec<String> {
        let guardrails = iam.guardrails();
        let buckets = state.buckets.iter();
        let with_acls = buckets.filter(|(_, bucket)| guardrails.effective_acls(bucket).is_some());
        let acls =
            with_acls.map(|(name, _)| format!("bucket {name}: the ACLs of objects are not copied"));
        let others = self
            .scopes
            .values()
            .flat_map(|entry| entry.exceptions.clone());
        others.chain(acls).collect()
    }

    /// Returns whether a bucket is not copied, for a reason that is documented or reported.
    pub(super) fn is_excluded(&self, name: &str, state: &State) -> bool {
        let is_attached = state
            .buckets
            .get(name)
            .and_then(Bucket::standby_target)
            .is_some();
        let has_failed = |scope| {
            self.scopes
                .get(&scope)
                .is_some_and(|entry| !entry.exceptions.is_empty())
        };
        let mut scopes = [Scope::Bucket, Scope::DeletedBucket].into_iter();
        name == STATE_BUCKET
            || !is_attached && scopes.any(|scope| has_failed(scope(name.to_owned())))
    }

    fn record(&mut self, scope: Scope, primary: Primary<'_>, exceptions: Vec<String>) {
        let interval = if exceptions.is_empty() {
            COMPARE_INTERVAL
        } else {
            RETRY_INTERVAL
        };
        let expires = Instant::now() + interval;
        let copied = |revision| Copied {
            revision,
            exceptions,
            expires,
        };
        let entry = primary.revision(&scope).map(copied);
        self.scopes.extend(entry.map(|entry| (scope, entry)));
    }

    /// Copies the `outdated` scopes.
    pub(super) async fn copy(
        &mut self,
        outdated: Vec<Scope>,
        primary: Primary<'_>,
        copier: &SettingsCopier,
        cluster_state: &ClusterState,
    ) -> Result<(), Error> {
        // A key server that is down must not delay a revocation.
        let mut master_keys = Ok(());
        if outdated.contains(&Scope::MasterKeys) {
            let created = copier.create_master_keys().await;
            master_keys = created.map(|failed| self.record(Scope::MasterKeys, primary, failed));
        }
        self.copy_access(&outdated, primary, copier, cluster_state)
            .await?;
        master_keys?;
        for scope in outdated {
            let exceptions = match &scope {
                Scope::DeletedBucket(name) => {
                    match remove_bucket(name, copier, cluster_state).await? {
                        Some(exceptions) => exceptions,
                        None => continue,
                    }
                }
                Scope::TagQuotas => {
                    let quotas = primary.state.tag_quotas.all().clone();
                    copier.copy_tag_quotas(quotas).await?
                }
                Scope::ExtraBuckets => find_extra_buckets(copier, cluster_state).await?,
                _ => continue,
            };
            self.record(scope, primary, exceptions);
        }
        Ok(())
    }

    /// Copies the identities and the settings of buckets, and attaches the new buckets.
    async fn copy_access(
        &mut self,
        outdated: &[Scope],
        primary: Primary<'_>,
        copier: &SettingsCopier,
        cluster_state: &ClusterState,
    ) -> Result<(), Error> {
        let Primary {
            state,
            site,
            restrictions,
        } = primary;
        let restrictions = restrictions.with_stored(state);
        let has_identities = outdated.contains(&Scope::Identities);
        let mut access = self.access.unwrap_or(site.access.copied);
        if restrictions.blocks_public_access && copier.block_public_access(true).await? {
            access.has_blocked = true;
            self.access = Some(access);
        }
        let mut settings = PrimarySettings {
            blocks_public_access: restrictions.blocks_public_access,
            ..PrimarySettings::default()
        };
        if has_identities {
            let (revocations, latest) = state.identities.revocations_after(access.epoch);
            if !revocations.is_empty() {
                copier.revoke_sessions(json!(revocations)).await?;
            }
            access.epoch = latest;
            self.access = Some(access);
            let root_keys = if restrictions.disables_root {
                RootKeys::Disabled
            } else {
                RootKeys::Included
            };
            settings.identities = Some(iam::export_identities(state, root_keys));
            settings.root_user = state
                .root
                .iter()
                .map(|root| root.access_key.as_str())
                .collect();
        }
        let mut new_buckets = Vec::new();
        for scope in outdated {
            let name = match scope {
                Scope::Bucket(name) => name,
                Scope::DeletedBucket(name) => {
                    settings.deleted_buckets.push(name.clone());
                    continue;
                }
                _ => continue,
            };
            let Some(bucket) = state.buckets.get(name) else {
                continue;
            };
            let is_new = bucket.standby_target().is_none();
            let has_versions = is_new && copier.has_versions(name).await?;
            let failures = if has_versions && bucket.created_ms > site.since_ms {
                let reason = "the standby has an unrelated bucket of that name";
                vec![format!("bucket {name}: is not copied, because {reason}")]
            } else {
                copier.create_bucket(name).await?
            };
            if is_new && !failures.is_empty() {
                self.record(scope.clone(), primary, failures);
                continue;
            }
            let mut documents = iam::bucket_documents(bucket);
            documents.remove(&bucket_settings::SettingKind::Replication);
            settings.buckets.insert(name.clone(), documents);
            new_buckets.extend(is_new.then(|| PreparedBucket {
                name: name.clone(),
                id: bucket.id().as_u64(),
                has_versions,
            }));
        }
        let mut names = Vec::from_iter(settings.buckets.keys().cloned());
        let mut exceptions = copier.copy(settings).await?;
        if access.has_blocked && !restrictions.blocks_public_access {
            copier.block_public_access(false).await?;
            access.has_blocked = false;
        }
        self.access = Some(access);
        for bucket in new_buckets {
            let name = bucket.name.clone();
            let (standby, now_ms) = (site.id, cluster_state.now().as_millis());
            let change = SiteChange::AttachBucket {
                standby,
                bucket,
                now_ms,
            };
            // The bucket is being deleted. The next round finds the scope outdated.
            if !propose(change, cluster_state).await? {
                names.retain(|other| *other != name);
            }
        }
        for name in names {
            let exceptions = exceptions.remove(&name).unwrap_or_default();
            self.record(Scope::Bucket(name), primary, exceptions);
        }
        if has_identities {
            let exceptions = exceptions.into_values().flatten().collect();
            self.record(Scope::Identities, primary, exceptions);
        }
        Ok(())
    }

    /// Records in the cluster state that the standby has the restrictions of `primary`, which lets
    /// later versions follow.
    pub(super) async fn confirm(
        &self,
        primary: Primary<'_>,
        started_ms: u64,
        cluster_state: &ClusterState,
    ) -> Result<(), Error> {
        let Primary { state, site, .. } = primary;
        let stored = site.access;
        let has_blocked = self.access.unwrap_or(stored.copied).has_blocked;
        let is_new = stored.is_behind() || has_blocked != stored.copied.has_blocked;
        if is_new && state.format_level >= FormatLevel::V10 {
            let (standby, epoch) = (site.id, stored.changed);
            let copied = AccessCopy {
                epoch,
                started_ms,
                has_blocked,
            };
            propose(SiteChange::ConfirmAccess { standby, copied }, cluster_state).await?;
        }
        Ok(())
    }
}

/// Returns whether the change was accepted.
async fn propose(change: SiteChange, cluster_state: &ClusterState) -> Result<bool, Error> {
    match cluster_state.propose(Command::Sites(change)).await {
        Err(ProposeError::Rejected(_)) => Ok(false),
        result => Ok(result.map(|_| true)?),
    }
}

/// Removes a deleted bucket from the standby. Returns the exceptions if that fails.
async fn remove_bucket(
    name: &str,
    copier: &SettingsCopier,
    cluster_state: &ClusterState,
) -> Result<Option<Vec<String>>, Error> {
    // A former leader must not remove a bucket that its successor has created again.
    cluster_state.barrier().await?;
    let state = cluster_state.view();
    let site = state.sites.standby.as_ref();
    if site.is_none_or(|site| !site.deleted_buckets.contains(name)) {
        return Ok(None);
    }
    let exceptions = copier.remove_bucket(name).await?;
    if !exceptions.is_empty() {
        return Ok(Some(exceptions));
    }
    if propose(SiteChange::ConfirmDeletion(name.to_owned()), cluster_state).await? {
        tracing::info!(bucket = name, "removed a deleted bucket from the standby");
    }
    Ok(None)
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
    let extra = Vec::from_iter(extra.cloned());
    copier.close_if_replaced(&extra).await?;
    Ok(extra
        .iter()
        .map(|name| format!("bucket {name}: exists only on the standby"))
        .collect())
}
