//! A bucket's replication rules and remote targets, and the progress of their scans.

use s3_types::ReplicationRule;
use serde::{Deserialize, Serialize};

use crate::command_error::CommandError;
use crate::credential::Credential;

/// Maximum number of remote targets of one bucket. Each adds a receipt to every version.
const TARGETS_MAX: usize = 16;

/// The outgoing replication of a bucket.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replication {
    /// The rules. Each refers to one of `targets`.
    pub rules: Vec<ActiveRule>,
    /// The remote targets, including those that no rule uses yet.
    pub targets: Vec<RemoteTarget>,
}

/// A rule, and the time from which it has selected new versions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ActiveRule {
    /// The rule as submitted.
    pub rule: ReplicationRule,
    /// When it got its present status, filter and target, in Unix milliseconds.
    pub since_ms: u64,
}

/// A bucket on another server that receives replicas.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoteTarget {
    /// The random number that identifies the target in queue entries and receipts.
    pub id: u64,
    /// The name by which rules and clients refer to it.
    pub arn: String,
    /// How to reach it.
    pub config: TargetConfig,
    /// The latest resync.
    pub resync: Option<Resync>,
    /// The latest scan for versions that the target lacks.
    pub scan: Option<Scan>,
}

/// The settings of a remote target.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TargetConfig {
    /// The server, as `host` or `host:port`.
    pub endpoint: String,
    /// Whether connections use TLS.
    pub secure: bool,
    /// The name of the target bucket.
    pub bucket: String,
    /// Its region, or `None` to discover it.
    pub region: Option<String>,
    /// Whether requests name the bucket in the host. `None` does so only for AWS.
    pub virtual_hosted: Option<bool>,
    /// The credential. Log entries and snapshots are encrypted as a whole.
    pub credential: Credential,
    /// The limit for all nodes together, in bytes per second.
    pub bandwidth: Option<u64>,
    /// The time between health checks, in seconds.
    pub health_check_secs: u64,
    /// Whether the server lacks MinIO's replication protocol, and so assigns its own version IDs.
    pub is_plain_s3: bool,
}

/// A request to check versions at the target again, although they were replicated.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Resync {
    /// The name that is reported to clients.
    pub id: String,
    /// Counts the resyncs of the target, from 1. Receipts with a lower number are outdated.
    pub number: u32,
    /// Only versions that were modified up to this time are checked, in Unix milliseconds.
    pub before_ms: u64,
}

/// The progress of a pass over all versions of the bucket.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Scan {
    /// Counts the scans of the target. Progress of an earlier one is ignored.
    pub number: u64,
    /// When the scan was requested, in Unix milliseconds.
    pub started_ms: u64,
    /// When it finished, in Unix milliseconds.
    pub ended_ms: Option<u64>,
    /// Whether another scan follows, because the queue overflowed during this one.
    pub repeats: bool,
    /// The last key whose versions were all processed.
    pub after: Option<String>,
    /// The number of versions examined.
    pub scanned: u64,
    /// The number and bytes of the versions that were sent, or found at the target.
    pub replicated: (u64, u64),
    /// The number and bytes of the versions that failed.
    pub failed: (u64, u64),
}

/// A change to a bucket's replication. Times are the proposer's, in Unix milliseconds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReplicationChange {
    /// Replaces the rules, and starts a scan for each target whose rules changed.
    SetRules {
        /// The new rules.
        rules: Vec<ReplicationRule>,
        /// The current time.
        now_ms: u64,
    },
    /// Removes all rules and targets.
    Clear,
    /// Adds a target, or replaces the settings of the one with this ARN.
    SetTarget {
        /// See [`RemoteTarget::id`].
        id: u64,
        /// See [`RemoteTarget::arn`].
        arn: String,
        /// The settings.
        config: Box<TargetConfig>,
    },
    /// Removes the target with this ID.
    RemoveTarget(u64),
    /// Starts a resync, and restarts the target's scan.
    StartResync {
        /// The ID of the target.
        target: u64,
        /// See [`Resync::id`].
        id: String,
        /// See [`Resync::before_ms`].
        before_ms: u64,
        /// The current time.
        now_ms: u64,
    },
    /// Starts a scan, after the running one if there is any.
    RequestScan {
        /// The ID of the target.
        target: u64,
        /// The current time.
        now_ms: u64,
    },
    /// Records the progress of a scan.
    AdvanceScan {
        /// The ID of the target.
        target: u64,
        /// The new progress.
        scan: Scan,
    },
}

impl ReplicationChange {
    /// Returns whether size limits never prevent the change. The progress of a scan is bounded.
    pub(crate) fn is_exempt_from_limits(&self) -> bool {
        !matches!(self, Self::SetRules { .. } | Self::SetTarget { .. })
    }
}

impl RemoteTarget {
    /// Returns the scan, unless it has finished.
    pub fn running_scan(&self) -> Option<&Scan> {
        self.scan.as_ref().filter(|scan| scan.ended_ms.is_none())
    }

    fn restart_scan(&mut self, started_ms: u64) {
        self.scan = Some(Scan {
            number: self.scan.as_ref().map_or(1, |scan| scan.number + 1),
            started_ms,
            ..Scan::default()
        });
    }

    fn start_resync(&mut self, id: &str, before_ms: u64, now_ms: u64) {
        let previous = self.resync.as_ref();
        // What an unfinished resync has not reached yet must still be checked.
        let unfinished = previous.filter(|_| self.running_scan().is_some());
        self.resync = Some(Resync {
            id: id.to_owned(),
            number: previous.map_or(1, |resync| resync.number.saturating_add(1)),
            before_ms: unfinished.map_or(before_ms, |resync| resync.before_ms.max(before_ms)),
        });
        self.restart_scan(now_ms);
    }

    fn request_scan(&mut self, now_ms: u64) {
        match self.scan.as_mut().filter(|scan| scan.ended_ms.is_none()) {
            Some(scan) => scan.repeats = true,
            None => self.restart_scan(now_ms),
        }
    }

    fn advance_scan(&mut self, next: &Scan) {
        let current = self.running_scan().filter(|it| it.number == next.number);
        match current.map(|scan| (scan.repeats, next.ended_ms)) {
            None => {}
            Some((true, Some(ended_ms))) => self.restart_scan(ended_ms),
            Some((repeats, _)) => {
                self.scan = Some(Scan {
                    repeats,
                    ..next.clone()
                });
            }
        }
    }
}

impl Replication {
    /// Returns the target with this ARN.
    pub fn target_by_arn(&self, arn: &str) -> Option<&RemoteTarget> {
        self.targets.iter().find(|target| target.arn == arn)
    }

    /// Returns the target with this ID.
    pub fn target(&self, id: u64) -> Option<&RemoteTarget> {
        self.targets.iter().find(|target| target.id == id)
    }

    /// Returns the enabled rules of a target.
    pub fn rules_of<'a>(&'a self, arn: &'a str) -> impl Iterator<Item = &'a ActiveRule> {
        enabled_rules(&self.rules, arn)
    }

    pub(crate) fn apply(&mut self, change: &ReplicationChange) {
        let mut update = |id: &u64, update: &dyn Fn(&mut RemoteTarget)| {
            let targets = self.targets.iter_mut();
            targets.filter(|target| target.id == *id).for_each(update);
        };
        match change {
            ReplicationChange::StartResync {
                target,
                id,
                before_ms,
                now_ms,
            } => update(target, &|it| it.start_resync(id, *before_ms, *now_ms)),
            ReplicationChange::RequestScan { target, now_ms } => {
                update(target, &|it| it.request_scan(*now_ms));
            }
            ReplicationChange::AdvanceScan { target, scan } => {
                update(target, &|it| it.advance_scan(scan));
            }
            ReplicationChange::SetRules { rules, now_ms } => self.set_rules(rules, *now_ms),
            ReplicationChange::Clear => *self = Self::default(),
            ReplicationChange::RemoveTarget(id) => self.targets.retain(|target| target.id != *id),
            ReplicationChange::SetTarget { id, arn, config } => {
                let config = TargetConfig::clone(config);
                match self.targets.iter_mut().find(|target| target.arn == *arn) {
                    Some(target) => target.config = config,
                    None => self.targets.push(RemoteTarget {
                        id: *id,
                        arn: arn.clone(),
                        config,
                        resync: None,
                        scan: None,
                    }),
                }
            }
        }
    }

    fn set_rules(&mut self, rules: &[ReplicationRule], now_ms: u64) {
        let activate = |new: &ReplicationRule| {
            let mut old = self.rules_of(&new.target);
            let same = old.find(|old| old.rule.prefix == new.prefix && old.rule.tags == new.tags);
            ActiveRule {
                rule: new.clone(),
                since_ms: same.map_or(now_ms, |old| old.since_ms),
            }
        };
        let rules: Vec<_> = rules.iter().map(activate).collect();
        for target in &mut self.targets {
            if enabled_rules(&rules, &target.arn).ne(enabled_rules(&self.rules, &target.arn)) {
                target.restart_scan(now_ms);
            }
        }
        self.rules = rules;
    }

    pub(crate) fn check_consistent(&self, is_versioned: bool) -> Result<(), CommandError> {
        let has_target = |it: &ActiveRule| self.target_by_arn(&it.rule.target).is_some();
        if !self.rules.is_empty() && !is_versioned {
            Err(CommandError::ReplicationNeedsVersioning)
        } else if !self.rules.iter().all(has_target) {
            Err(CommandError::Conflict)
        } else if self.targets.len() > TARGETS_MAX {
            Err(CommandError::TooManyRemoteTargets)
        } else {
            Ok(())
        }
    }
}

fn enabled_rules<'a>(
    rules: &'a [ActiveRule],
    arn: &'a str,
) -> impl Iterator<Item = &'a ActiveRule> {
    let applies = move |it: &&ActiveRule| it.rule.enabled && it.rule.target == arn;
    rules.iter().filter(applies)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_rule() -> (Replication, ReplicationRule) {
        let mut replication = Replication::default();
        let config = r#"{"endpoint":"h","secure":true,"bucket":"b","health_check_secs":1,
            "credential":{"access_key":"a","secret_key":"s"},"is_plain_s3":false}"#;
        replication.apply(&ReplicationChange::SetTarget {
            id: 1,
            arn: "arn".to_owned(),
            config: serde_json::from_str(config).unwrap(),
        });
        let rule = ReplicationRule {
            enabled: true,
            target: "arn".to_owned(),
            ..ReplicationRule::default()
        };
        replication.set_rules(std::slice::from_ref(&rule), 10);
        (replication, rule)
    }

    #[test]
    fn rule_keeps_its_start_time_until_its_filter_changes() {
        let (mut replication, mut rule) = with_rule();
        rule.priority = 5;
        replication.set_rules(std::slice::from_ref(&rule), 20);
        assert_eq!(replication.rules[0].since_ms, 10);
        rule.prefix = "logs/".to_owned();
        replication.set_rules(&[rule], 30);
        assert_eq!(replication.rules[0].since_ms, 30);
    }

    #[test]
    fn scan_requested_during_another_starts_when_that_ends() {
        let target = &mut with_rule().0.targets[0];
        let mut first = target.scan.clone().unwrap();
        target.request_scan(20);
        first.after = Some("k".to_owned());
        target.advance_scan(&first);
        assert_eq!(target.running_scan().unwrap().after, first.after);
        first.ended_ms = Some(30);
        for _ in 0..2 {
            target.advance_scan(&first);
            let second = target.running_scan().unwrap();
            assert_eq!((second.number, &second.after), (2, &None));
        }
    }
}
