//! How a promoted standby and its former primary agree that only one of them accepts writes.
//!
//! A replaced primary stores the promoted site as its own primary, with a credential that it has
//! not disclosed. It is thus read-only by the rules of a standby, at every format level.

use std::sync::atomic::Ordering::Relaxed;

use drive::FormatLevel;
use stored_types::standby::{Promotion, SiteRole};

use crate::credential::Credential;
use crate::handle::ClusterState;
use crate::sites::{PrimarySite, SiteChange};
use crate::state::State;

const ACCESS_KEY_PREFIX: &str = "primary-site-";
/// The only exception of a replaced primary, until a report of the new primary overwrites it. This
/// text is a stored format.
const REPLACED: &str = "this site was replaced when its standby was promoted";

impl PrimarySite {
    /// Creates a credential for a primary from four random numbers.
    pub fn new_credential([id, a, b, c]: [u64; 4]) -> Credential {
        Credential {
            access_key: format!("{ACCESS_KEY_PREFIX}{id:016x}"),
            secret_key: format!("{a:016x}{b:016x}{c:016x}"),
        }
    }

    /// Describes a promoted standby as the primary of the site that it has replaced.
    pub fn replacing(promotion: Promotion, credential: Credential) -> Self {
        Self {
            deployment: promotion.deployment,
            url: promotion.url,
            credential,
            since_ms: promotion.at_ms,
            complete_ms: promotion.complete_ms,
            exceptions: vec![REPLACED.to_owned()],
        }
    }
}

impl State {
    /// Returns the failover in which this site was replaced, until it is updated as a standby.
    pub fn replacement(&self) -> Option<Promotion> {
        let site = self.sites.primary.as_ref();
        site.filter(|site| site.exceptions == [REPLACED])
            .map(|site| Promotion {
                deployment: site.deployment.clone(),
                url: site.url.clone(),
                at_ms: site.since_ms,
                complete_ms: site.complete_ms,
                exceptions: Vec::new(),
            })
    }

    /// Returns the change that promotes this standby, with a record if the format level has one.
    pub fn failover(&self, now_ms: u64) -> SiteChange {
        if self.format_level >= FormatLevel::V10 {
            SiteChange::FailOver { now_ms }
        } else {
            SiteChange::Promote
        }
    }

    /// Describes to a former primary the promotion that has revoked its access key, if one has.
    pub fn promotion_revoking(&self, access_key: &str, now_ms: u64) -> Option<Promotion> {
        let mut records = self.sites.promotions.iter();
        let record = records.find(|record| record.access_key == access_key);
        // Level 9 has no records. There, only a promotion or a restore removes a credential that
        // this deployment has issued. The primary checks the deployment ID.
        let is_implied = self.format_level < FormatLevel::V10
            && self.generation == 0
            && access_key.starts_with(ACCESS_KEY_PREFIX)
            && self.sites.primary_credential(access_key).is_none();
        let (at_ms, complete_ms) = match record {
            Some(record) => (record.promotion.at_ms, record.promotion.complete_ms),
            None if is_implied => (now_ms, None),
            None => return None,
        };
        Some(Promotion {
            deployment: self.deployment.clone(),
            at_ms,
            complete_ms,
            ..Promotion::default()
        })
    }

    /// Returns whether a promotion that the standby reports ends this site's role as the primary.
    ///
    /// After an interrupted switch, each site can be promoted over the other. The later one wins.
    pub fn yields_to(&self, promotion: &Promotion) -> bool {
        let is_other = |deployment: &String| *deployment == promotion.deployment;
        let mut own = self.sites.promotions.iter().map(|own| &own.promotion);
        let standby = self.sites.standby.as_ref();
        !self.is_standby()
            && standby.is_some_and(|site| is_other(&site.deployment))
            && !own.any(|own| is_other(&own.deployment) && own.at_ms > promotion.at_ms)
    }
}

impl ClusterState {
    /// Makes this node read-only while the site has the standby with this ID. Leaseholders accept
    /// writes without a Raft quorum, so the refusal cannot wait for the Raft entry.
    pub fn note_promotion_of(&self, standby: u64) {
        self.promoted_standby.store(standby, Relaxed);
    }

    /// Returns the role of this site in `state`, as far as this node knows.
    pub fn site_role(&self, state: &State) -> SiteRole {
        match (&state.sites.primary, &state.sites.standby) {
            (Some(site), _) if site.exceptions == [REPLACED] => SiteRole::Replaced,
            (Some(_), _) => SiteRole::Standby,
            (None, Some(site))
                if site.id != 0 && site.id == self.promoted_standby.load(Relaxed) =>
            {
                SiteRole::Replaced
            }
            (None, _) => SiteRole::Writable,
        }
    }
}

#[cfg(test)]
mod tests {
    use types::Epoch;

    use super::*;
    use crate::command::Command;
    use crate::replication::TargetConfig;
    use crate::sites::StandbySite;

    fn site(deployment: &str, format_level: FormatLevel) -> State {
        State {
            deployment: deployment.to_owned(),
            format_level,
            ..State::default()
        }
    }

    /// Makes `standby` follow `primary`, and returns the link that `primary` would store.
    fn follow(standby: &mut State, primary: &State, id: u64) -> StandbySite {
        let credential = PrimarySite::new_credential([id; 4]);
        standby.sites.primary = Some(PrimarySite {
            deployment: primary.deployment.clone(),
            url: String::new(),
            credential: credential.clone(),
            since_ms: 1,
            complete_ms: Some(2),
            exceptions: Vec::new(),
        });
        StandbySite {
            access: Default::default(),
            id,
            deployment: standby.deployment.clone(),
            config: TargetConfig {
                endpoint: String::new(),
                secure: true,
                bucket: String::new(),
                region: None,
                virtual_hosted: None,
                credential,
                bandwidth: None,
                health_check_secs: 1,
                is_plain_s3: false,
                requests_proxy: false,
                kms_key: None,
            },
            since_ms: 1,
            was_equal: true,
            generation: 0,
            deleted_buckets: [].into(),
        }
    }

    fn promote(state: &mut State, now_ms: u64) {
        let command = Command::Sites(state.failover(now_ms));
        state.apply(1, &command).unwrap();
    }

    fn is_replaced_by(primary: &State, other: &State) -> bool {
        let credential = &primary.sites.standby.as_ref().unwrap().config.credential;
        let promotion = other.promotion_revoking(&credential.access_key, 9);
        promotion.is_some_and(|promotion| primary.yields_to(&promotion))
    }

    #[test]
    fn only_a_promotion_replaces_the_primary() {
        for level in [FormatLevel::BASELINE, FormatLevel::V10] {
            let (mut primary, mut standby) = (site("a", level), site("b", level));
            let mut restored = standby.clone();
            restored.generation = 1;
            primary.sites.standby = Some(follow(&mut standby, &primary, 7));
            for other in [&standby, &restored, &site("rebuilt", level)] {
                assert!(!is_replaced_by(&primary, other));
            }
            promote(&mut standby, 3);
            assert!(is_replaced_by(&primary, &standby));
        }
    }

    #[test]
    fn promotion_outlasts_later_roles_of_the_promoted_site() {
        let [mut first, mut second, third] = ["a", "b", "c"].map(|id| site(id, FormatLevel::V10));
        first.sites.standby = Some(follow(&mut second, &first, 7));
        promote(&mut second, 3);
        follow(&mut second, &third, 8);
        assert!(is_replaced_by(&first, &second));
        promote(&mut second, 4);
        assert!(is_replaced_by(&first, &second));
    }

    #[test]
    fn later_of_two_promotions_during_a_switch_wins() {
        let [mut old, mut new] = ["a", "b"].map(|id| site(id, FormatLevel::V10));
        old.sites.standby = Some(follow(&mut new, &old, 7));
        new.sites.standby = Some(follow(&mut old, &new, 8));
        promote(&mut old, 3);
        promote(&mut new, 4);
        assert!(is_replaced_by(&old, &new) && !is_replaced_by(&new, &old));
    }

    #[test]
    fn switch_attaches_a_bucket_whose_deletion_is_pending() {
        let [mut old, mut new] = ["a", "b"].map(|id| site(id, FormatLevel::V10));
        follow(&mut new, &old, 7);
        let (name, id) = (|| "closed".to_owned(), 5);
        let commands = [
            Command::CreateBucket {
                name: name(),
                id,
                created_ms: 1,
                object_lock: false,
            },
            Command::BeginDeleteBucket { name: name(), id },
            Command::Sites(SiteChange::LinkToPrimary {
                site: Box::new(follow(&mut old, &new, 8)),
                excluded_bucket: String::new(),
            }),
        ];
        for (index, command) in (1..).zip(&commands) {
            new.apply(index, command).unwrap();
        }
        let target = new.buckets["closed"].standby_target().unwrap();
        assert!(!target.is_catching_up());
        assert!(
            new.finish_bucket_deletion("closed", id, true, Epoch::MAX)
                .is_err()
        );
    }
}
