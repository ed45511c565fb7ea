//! The deployment's role in a pair of a primary and a standby site (decision 0077).

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use stored_types::standby::Promotion;

use crate::buckets::Bucket;
use crate::command_error::CommandError;
use crate::credential::Credential;
use crate::replication::{RemoteTarget, TargetConfig};
use crate::safe_copies::{AccessCopy, StandbyAccess};
use crate::state::State;

/// How many promotions a site stores. A primary that returns after more is not made read-only.
const PROMOTIONS_MAX: usize = 16;

/// The other site of a pair. It is both standby and primary only while the sites switch roles, and
/// after it has replaced this site.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sites {
    /// The site that this deployment keeps current.
    pub standby: Option<StandbySite>,
    /// The site that keeps this deployment current. Clients cannot write while it is set.
    pub primary: Option<PrimarySite>,
    /// The failovers in which this deployment replaced a primary, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub promotions: Vec<PromotionRecord>,
}

/// What a promoted standby keeps for its former primary, and for the failback.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PromotionRecord {
    /// The revoked access key of that primary.
    pub access_key: String,
    /// The primary, and how complete this site was.
    pub promotion: Promotion,
}

/// What a primary stores about its standby.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StandbySite {
    /// A random number. The IDs of the buckets' remote targets derive from it, so that the receipts
    /// of an earlier standby do not count.
    pub id: u64,
    /// The standby's deployment ID.
    pub deployment: String,
    /// How to reach it. The bucket is empty.
    pub config: TargetConfig,
    /// When it was added, in Unix milliseconds.
    pub since_ms: u64,
    /// Whether its buckets were known to have no other versions than those of this site.
    pub was_equal: bool,
    /// The generation of the cluster state in which an operator last confirmed the standby. A
    /// restored state is outdated, and must not replace the standby's users and settings.
    pub generation: u16,
    /// The buckets that clients have deleted here, and that the standby may still have.
    pub deleted_buckets: BTreeSet<String>,
    /// Whether it has the latest restrictions.
    #[serde(default, skip_serializing_if = "StandbyAccess::is_initial")]
    pub access: StandbyAccess,
}

/// What a standby stores about its primary.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PrimarySite {
    /// The primary's deployment ID.
    pub deployment: String,
    /// The primary's URL. Informational only.
    pub url: String,
    /// The credential that the primary signs with. It has the rights of root until the promotion.
    pub credential: Credential,
    /// When this deployment became a standby, in Unix milliseconds.
    pub since_ms: u64,
    /// The time up to which it has every change of the primary, in Unix milliseconds.
    pub complete_ms: Option<u64>,
    /// What it lacks nevertheless, according to the primary's latest report.
    pub exceptions: Vec<String>,
}

/// A bucket that the standby is ready to receive.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PreparedBucket {
    /// The bucket's name.
    pub name: String,
    /// Its ID on the primary.
    pub id: u64,
    /// Whether the standby's bucket has versions already.
    pub has_versions: bool,
}

/// A change to the [`Sites`]. Times are the proposer's, in Unix milliseconds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SiteChange {
    /// Adds or replaces the standby. If its credential is unchanged, only its settings change.
    SetStandby(Box<StandbySite>),
    /// Stops updating the standby.
    RemoveStandby,
    /// Starts replicating a bucket to the standby.
    AttachBucket {
        /// See [`StandbySite::id`].
        standby: u64,
        /// The bucket.
        bucket: PreparedBucket,
        /// The current time.
        now_ms: u64,
    },
    /// Records an operator's request to delete a bucket that only the standby has.
    DiscardBucket(String),
    /// Records that the standby no longer has this deleted bucket.
    ConfirmDeletion(String),
    /// Records that the standby has the users and access settings of an earlier state.
    ConfirmAccess {
        /// See [`StandbySite::id`].
        standby: u64,
        /// That state.
        copied: AccessCopy,
    },
    /// Retries the dead letters of all buckets, and scans those in which the standby has missed
    /// versions.
    RetryFailed {
        /// The current time.
        now_ms: u64,
    },
    /// Makes this deployment a standby, unless it is one.
    SetPrimary(Box<PrimarySite>),
    /// Records a report of the primary.
    ReportProgress {
        /// See [`PrimarySite::complete_ms`]. It never decreases.
        complete_ms: Option<u64>,
        /// See [`PrimarySite::exceptions`].
        exceptions: Vec<String>,
    },
    /// Lets clients write again, and revokes the primary's credential.
    Promote,
    /// Like [`Self::Promote`], and adds a [`PromotionRecord`].
    FailOver {
        /// The current time.
        now_ms: u64,
    },
    /// On a standby, adds its primary as a standby and attaches the buckets. When a switch promotes
    /// this site afterwards, they queue the first deletion, which no scan could find later.
    LinkToPrimary {
        /// The primary in its new role.
        site: Box<StandbySite>,
        /// A bucket that is never copied.
        excluded_bucket: String,
    },
}

impl Sites {
    pub(crate) fn is_initial(&self) -> bool {
        *self == Self::default()
    }

    fn fail_over(&mut self, now_ms: u64) {
        let Some(primary) = self.primary.take() else {
            return;
        };
        if self.promotions.len() >= PROMOTIONS_MAX {
            self.promotions.remove(0);
        }
        self.promotions.push(PromotionRecord {
            access_key: primary.credential.access_key,
            promotion: Promotion {
                deployment: primary.deployment,
                url: primary.url,
                at_ms: now_ms,
                complete_ms: primary.complete_ms,
                exceptions: primary.exceptions,
            },
        });
    }

    /// Returns the primary's credential, if it has this access key.
    pub fn primary_credential(&self, access_key: &str) -> Option<&Credential> {
        let credential = &self.primary.as_ref()?.credential;
        (credential.access_key == access_key).then_some(credential)
    }
}

impl Bucket {
    /// Returns the remote target that stands for the standby site, once the bucket is attached.
    pub fn standby_target(&self) -> Option<&RemoteTarget> {
        self.replication.as_ref()?.standby.as_ref()
    }
}

impl State {
    /// Returns whether this deployment is a standby site, or a primary that was replaced.
    pub fn is_standby(&self) -> bool {
        self.sites.primary.is_some()
    }

    /// Returns whether the standby's bucket with this name is no copy of one of this site's.
    pub fn can_discard_on_standby(&self, name: &str) -> bool {
        self.sites.standby.is_some()
            && self
                .buckets
                .get(name)
                .and_then(Bucket::standby_target)
                .is_none()
    }

    pub(crate) fn apply_site_change(&mut self, change: &SiteChange) -> Result<(), CommandError> {
        match change {
            SiteChange::SetStandby(_) | SiteChange::SetPrimary(_) if self.is_standby() => {
                return Err(CommandError::Conflict);
            }
            SiteChange::SetStandby(site) => self.set_standby(site),
            SiteChange::RemoveStandby => self.replace_standby(None),
            SiteChange::AttachBucket {
                standby,
                bucket,
                now_ms,
            } => {
                self.attach_bucket(*standby, bucket, *now_ms)?;
            }
            SiteChange::DiscardBucket(name) => {
                let is_allowed = self.can_discard_on_standby(name);
                let site = self
                    .sites
                    .standby
                    .as_mut()
                    .filter(|_| is_allowed)
                    .ok_or(CommandError::Conflict)?;
                site.deleted_buckets.insert(name.clone());
            }
            SiteChange::ConfirmDeletion(name) => {
                let site = self.sites.standby.as_mut().ok_or(CommandError::Conflict)?;
                site.deleted_buckets.remove(name);
            }
            SiteChange::ConfirmAccess { standby, copied } => {
                self.confirm_access(*standby, *copied)?
            }
            SiteChange::RetryFailed { now_ms } => self.update_standby_targets(|mut target| {
                target.retry_failed(*now_ms);
                Some(target)
            }),
            SiteChange::SetPrimary(site) => self.sites.primary = Some((**site).clone()),
            SiteChange::ReportProgress {
                complete_ms,
                exceptions,
            } => {
                let site = self.sites.primary.as_mut().ok_or(CommandError::Conflict)?;
                site.complete_ms = site.complete_ms.max(*complete_ms);
                site.exceptions.clone_from(exceptions);
            }
            SiteChange::Promote => self.sites.primary = None,
            SiteChange::FailOver { now_ms } => self.sites.fail_over(*now_ms),
            SiteChange::LinkToPrimary {
                site,
                excluded_bucket,
            } => self.link_to_primary(site, excluded_bucket)?,
        }
        Ok(())
    }

    fn link_to_primary(
        &mut self,
        site: &StandbySite,
        excluded_bucket: &str,
    ) -> Result<(), CommandError> {
        let primary = self.sites.primary.as_ref();
        if primary.is_none_or(|primary| primary.deployment != site.deployment) {
            return Err(CommandError::Conflict);
        }
        self.replace_standby(Some(site.clone()));
        let copied = self
            .buckets
            .iter()
            .filter(|(name, _)| name.as_str() != excluded_bucket);
        let prepared = Vec::from_iter(copied.map(|(name, bucket)| PreparedBucket {
            name: name.clone(),
            id: bucket.id().as_u64(),
            has_versions: true,
        }));
        for bucket in &prepared {
            // A deletion that is still pending here would reach the former primary, whose bucket
            // of this name may be in use again. If it failed instead, the bucket would not be
            // attached.
            if let Some(mut stored) = self.buckets.get_mut(&bucket.name) {
                stored.deleting = false;
            }
            self.attach_bucket(site.id, bucket, site.since_ms)?;
        }
        if site.was_equal {
            // The scans only add receipts, and so do not hold back the completeness.
            self.update_standby_targets(|mut target| {
                if let Some(scan) = &mut target.scan {
                    scan.is_routine = true;
                }
                Some(target)
            });
        }
        Ok(())
    }

    fn set_standby(&mut self, new: &StandbySite) {
        let is_same = |old: &&mut StandbySite| {
            (&old.config.credential, old.generation) == (&new.config.credential, new.generation)
        };
        let Some(old) = self.sites.standby.as_mut().filter(is_same) else {
            return self.replace_standby(Some(new.clone()));
        };
        old.config = new.config.clone();
        self.update_standby_targets(|mut target| {
            target.config = new.config_for(&target.config.bucket);
            Some(target)
        });
    }

    fn replace_standby(&mut self, site: Option<StandbySite>) {
        self.sites.standby = site;
        self.update_standby_targets(|_| None);
    }

    fn update_standby_targets(&mut self, update: impl Fn(RemoteTarget) -> Option<RemoteTarget>) {
        self.buckets.update_all(|bucket| {
            bucket.update_replication(|replication| {
                replication.standby = replication.standby.take().and_then(&update)
            });
        });
    }

    fn attach_bucket(
        &mut self,
        standby: u64,
        prepared: &PreparedBucket,
        now_ms: u64,
    ) -> Result<(), CommandError> {
        let name = &prepared.name;
        let site = self.sites.standby.as_mut();
        let site = site.filter(|site| site.id == standby && !site.deleted_buckets.contains(name));
        let site = site.ok_or(CommandError::Conflict)?;
        match self.buckets.get(name) {
            Some(bucket) if bucket.standby_target().is_some() => return Ok(()),
            Some(bucket) if bucket.id().as_u64() == prepared.id => {}
            _ if prepared.has_versions => return Ok(()),
            _ => {
                site.deleted_buckets.insert(name.clone());
                return Ok(());
            }
        }
        // ID 0 marks the delete markers of lifecycle rules.
        let id = (site.id ^ prepared.id).max(1);
        let mut target = RemoteTarget::for_standby(id, site.config_for(name), now_ms);
        target.since_ms = site.since_ms;
        target.missed.deletions = prepared.has_versions && !site.was_equal;
        self.update_bucket(name, |bucket| {
            bucket.update_replication(|replication| replication.standby = Some(target));
        })
    }
}

impl StandbySite {
    fn config_for(&self, bucket: &str) -> TargetConfig {
        TargetConfig {
            bucket: bucket.to_owned(),
            ..self.config.clone()
        }
    }
}
