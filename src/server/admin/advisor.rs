//! Decides what needs an operator's attention. No I/O and no clock.
//!
//! A new check needs a row in `admin_types::advisor`, a field in [`Facts`] or [`NodeFacts`], a rule
//! here, a case in `advisor/tests.rs`, and a section in `docs/monitor/advisor.md`.
//!
//! Messages must not include object keys, or the URLs and errors of targets.

pub(crate) mod facts;
mod findings;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use admin_types::advisor::{Check, Report};
use admin_types::events::{LogTargetStatus, TargetStatus};
use admin_types::iam::PublicAccess;
use admin_types::import::ImportPhase;
use admin_types::jobs::JobKind;
use drive::{NEARLY_FULL_PERCENT, Status};
use health::{NodeRisk, Uncertainty};
use membership::NodeHealStatus;
use server_node::node_facts::NodeFacts;
use types::format_size;

use self::facts::{Facts, RolloutFacts};
use self::findings::{Findings, list_names};

/// The mean latency from which a drive is slow.
const SLOW_DRIVE_LATENCY: Duration = Duration::from_millis(500);
/// The age from which an undelivered event or change is reported.
const LAG_WARNING_MINUTES: u64 = 15;
/// The time without progress from which a job is stalled. One step can read a very large object.
const STALL_WARNING_MINUTES: u64 = 60;
/// The remaining validity from which a certificate is reported.
const CERTIFICATE_WARNING_DAYS: u64 = 14;
/// The use of the cluster state's size limit from which it is reported.
const STATE_WARNING_PERCENT: u64 = 80;
/// The use of a metadata directory from which it is reported. Compaction needs room for a copy.
const METADATA_WARNING_PERCENT: u64 = 70;
/// The share and the number of failed requests from which a node is reported.
const FAILURE_WARNING_PERCENT: u64 = 5;
const FAILURE_WARNING_COUNT: u64 = 3;
/// The use of a quota from which it is reported. Writes fail before it is used up exactly.
const QUOTA_NOTICE_PERCENT: u64 = 90;
/// The capacity that a new layout plan must add to be suggested.
const GAIN_NOTICE_PERCENT: u64 = 10;
/// The use of the usable space from which it is reported.
const SPACE_NOTICE_PERCENT: u64 = 75;
const SECS_PER_DAY: u64 = 86_400;
const UNPROTECTED: &str = "not protected against a disk failure";

/// Returns the findings that follow from `facts`.
pub(crate) fn evaluate(facts: &Facts) -> Report {
    let mut findings = Findings::default();
    for (address, node) in &facts.nodes {
        check_node(address, node, facts.now_s, &mut findings);
    }
    for check in [
        check_node_faults,
        check_redundancy,
        check_parity,
        check_drives,
        check_space,
        check_layouts,
        check_shared_disks,
        check_notifications,
        check_log_targets,
        check_replication,
        check_updates,
        check_import,
        check_configuration,
    ] {
        check(facts, &mut findings);
    }
    adapt_to_read_only_site(facts, &mut findings);
    findings.into_report()
}

/// Replaces the remedies that change users or buckets, which only a primary can do.
fn adapt_to_read_only_site(facts: &Facts, findings: &mut Findings) {
    let Some(sites) = &facts.sites else {
        return;
    };
    for check in [
        Check::QuotaReached,
        Check::BucketPublicWrite,
        Check::BucketPublicRead,
        Check::BucketPublicAcl,
        Check::AclIgnored,
        Check::ReplicationIncomplete,
        Check::ClusterStateFilling,
    ] {
        if sites.replaced.is_some() {
            // No client is served, and the new primary's settings will replace these.
            findings.remove(check);
        } else if sites.primary.is_some() {
            findings.set_remedy(check, format!("On the primary site: {}", check.remedy()));
        }
    }
}

/// Checks the conditions that many nodes tend to have at once.
fn check_node(address: &str, node: &NodeFacts, now_s: u64, findings: &mut Findings) {
    let mut add = |check, condition: &str| findings.add_to_group(check, "node", address, condition);
    if node.is_frozen {
        add(Check::Frozen, "S3 requests are frozen");
    }
    let tolerated = node.recent_requests / (100 / FAILURE_WARNING_PERCENT);
    if node.recent_failures >= tolerated.max(FAILURE_WARNING_COUNT) {
        add(
            Check::RequestsFailing,
            "S3 requests are failing with server errors",
        );
    }
    if node.lacks_read_quorum {
        add(
            Check::ReadsUnavailable,
            "some or all objects cannot be read",
        );
    }
    if let Some(cause) = &node.write_error {
        add(
            Check::WritesUnavailable,
            &format!("writes are unavailable: {cause}"),
        );
    }
    if node.lacks_raft_quorum {
        add(Check::NoRaftQuorum, "the cluster state has no Raft quorum");
    }
    if node.heal.degraded {
        add(Check::HealPending, "heal has not verified all objects yet");
    }
    if let Some(error) = &node.key_error {
        add(
            Check::KeyUnavailable,
            &format!("the default encryption key is unavailable: {error}"),
        );
    }
    if let Some(expiry_s) = node.key_token_expiry_s {
        let condition = match expiry_s.saturating_sub(now_s).div_ceil(SECS_PER_DAY) {
            0 => "the Vault token has reached its maximum TTL".to_owned(),
            1 => "the Vault token expires within a day".to_owned(),
            days => format!("the Vault token expires within {days} days"),
        };
        add(Check::KeyTokenExpiring, &condition);
    }
    for name in &node.offline_webhooks {
        add(Check::LogTargetOffline, &format!("{name} is offline"));
    }
    if node.audit_history.is_dropping {
        let cause = node.audit_history.error.as_deref();
        let cause = cause.unwrap_or("they arrive faster than they can be stored");
        let condition = format!("records of the audit history are being dropped: {cause}");
        add(Check::RecordsBeingDropped, &condition);
    }
    if node.lost_audit_records > 0 || node.audit_history.dropped > 0 {
        add(
            Check::RecordsDropped,
            "audit records were dropped since the last restart",
        );
    }
    for (kind, job) in &node.jobs {
        if job.is_failing {
            add(Check::JobFailing, &format!("the {kind} job is failing"));
        } else if job.stalled_seconds / 60 >= STALL_WARNING_MINUTES {
            let condition = format!(
                "the {kind} job has made no progress for over {STALL_WARNING_MINUTES} minutes"
            );
            add(Check::JobStalled, &condition);
        }
    }
    if let Some(expiry_s) = node.certificate_expiry_s {
        match expiry_s.saturating_sub(now_s).div_ceil(SECS_PER_DAY) {
            0 => add(Check::CertificateExpired, "a TLS certificate has expired"),
            1 => add(
                Check::CertificateExpiring,
                "a TLS certificate expires within a day",
            ),
            days @ 2..=CERTIFICATE_WARNING_DAYS => {
                add(
                    Check::CertificateExpiring,
                    &format!("a TLS certificate expires within {days} days"),
                );
            }
            _ => {}
        }
    }
    if let percent @ METADATA_WARNING_PERCENT.. = node.metadata_used_percent {
        let condition = format!("the metadata directory is {percent}% full");
        add(Check::MetadataDirFilling, &condition);
    }
    if node.is_plain_http {
        add(Check::PlainHttp, "clients connect over plain HTTP");
    }
    if node.has_secret_on_drives {
        add(
            Check::SecretOnDrives,
            "the cluster secret is stored on the drives that it encrypts",
        );
    }
    if node.has_unfinished_rotation {
        let condition = "the credentials are older than the cluster secret";
        add(Check::SecretRotationUnfinished, condition);
    }
    if node.has_setup_failed {
        add(Check::SetupFailed, "the setup file is not applied");
    }
    if node.has_root_mismatch {
        add(
            Check::RootCredentialMismatch,
            "the configured root credential is not in effect",
        );
    }
}

/// Removes the remedy from a log message of the form "cause; remedy".
fn strip_remedy(message: &str) -> &str {
    message.split_once("; ").map_or(message, |(cause, _)| cause)
}

fn check_node_faults(facts: &Facts, findings: &mut Findings) {
    for address in &facts.offline_nodes {
        findings.add(
            Check::NodeOffline,
            address,
            format!("node {address} is offline"),
        );
    }
    for address in &facts.drained_nodes {
        findings.add(
            Check::NodeDrained,
            address,
            format!("node {address} is drained for maintenance"),
        );
    }
    let mut add = |check, address: &str, fault: &str| {
        findings.add(check, address, format!("node {address}: {fault}"));
    };
    for (address, faults) in &facts.unresponsive_nodes {
        add(
            Check::NodeUnreachable,
            address,
            "it did not report its status",
        );
        for fault in faults {
            add(Check::NodeUnreachable, address, strip_remedy(fault));
        }
    }
    for (address, node) in &facts.nodes {
        for (name, fault) in &node.faults {
            match name.as_str() {
                "clock" => add(Check::ClockSkew, address, strip_remedy(fault)),
                "reachability" | "dns" => add(Check::NodeUnreachable, address, strip_remedy(fault)),
                "sync" => add(Check::NodeSlow, address, strip_remedy(fault)),
                _ => add(Check::NodeFaulty, address, fault),
            }
        }
        for (peer, fault) in &node.broken_links {
            let fault = format!("{} (reported by {address})", strip_remedy(fault));
            add(Check::NodeUnreachable, peer, &fault);
        }
        for peer in &node.slow_peers {
            add(
                Check::NodeSlow,
                peer,
                "it responds more slowly than other nodes",
            );
        }
    }
}

fn check_redundancy(facts: &Facts, findings: &mut Findings) {
    let mut add_total = |check, what: &str, field: fn(&NodeHealStatus) -> u64| {
        let counts = facts.nodes.values().map(|node| field(&node.heal));
        let total = counts.fold(0, u64::saturating_add);
        if total > 0 {
            findings.add(check, "", format!("{what}: {total}"));
        }
    };
    add_total(
        Check::ObjectsLost,
        "object versions with too few valid shards",
        |heal| heal.lost,
    );
    add_total(
        Check::ObjectsLost,
        "object versions that are unreadable while drives are offline",
        |heal| heal.undecidable,
    );
    let mut drives = facts.drives.values();
    let lacks_drives = !facts.offline_nodes.is_empty()
        || drives.any(|drive| matches!(drive.status, Status::Offline(_)));
    let unhealed = if lacks_drives {
        "objects that heal cannot verify or complete while drives are offline"
    } else {
        "objects that could not be fully healed"
    };
    add_total(Check::ObjectsDegraded, unhealed, |heal| heal.unhealed);

    if let missing @ 1.. = facts.missing_shards {
        let message = format!("some objects lack {missing} of their shards on online drives");
        findings.add(Check::ObjectsDegraded, "layout", message);
    }
    if let Some(uncertainty) = facts.uncertainty {
        let check = match uncertainty {
            Uncertainty::Parity => Check::CheckIncomplete,
            Uncertainty::Shards => Check::ObjectsDegraded,
        };
        findings.add(check, "objects", uncertainty.to_string());
    }
}

fn check_parity(facts: &Facts, findings: &mut Findings) {
    let parity = facts.parity;
    if let Some(lowest) = facts.reduced_parity {
        let is_rrs = lowest == facts.rrs_parity;
        let cause = if is_rrs {
            ", the parity of REDUCED_REDUNDANCY"
        } else {
            ""
        };
        let (check, effect) = match lowest {
            0 => (Check::ParityOff, "they survive no drive failure"),
            _ => (Check::ReducedParity, "that limits the tolerance of reads"),
        };
        let message = format!(
            "some objects are stored with EC:{lowest}{cause}; {effect}, while new STANDARD objects \
             get EC:{parity}"
        );
        findings.add(check, "", message);
        let remedy = if is_rrs {
            format!(
                "Run `sarsen admin config set ALIAS storage_class rrs=EC:{parity}` (or change the \
                 STORAGE_CLASS_RRS variable if it is set), then `sarsen admin parity apply`."
            )
        } else {
            Check::ReducedParity.remedy().to_owned()
        };
        if matches!(facts.node_risk, Some(NodeRisk::StoredParity(_))) {
            findings.set_remedy(Check::NoNodeTolerance, &remedy);
        }
        findings.set_remedy(check, remedy);
    }
    if facts.is_parity_off {
        let message = "new objects get no parity, and survive no failure of any of the drives";
        findings.add(Check::ParityOff, "", message);
        if facts.width == 1 {
            let remedy =
                "Spread each object over the drives with `sarsen admin layout apply --width`.";
            findings.set_remedy(Check::ParityOff, remedy);
        }
    } else if parity == 0 {
        let message = "objects have no parity, and so no protection against a drive failure";
        findings.add(Check::NoParity, "", message);
        findings.add_caveat(UNPROTECTED);
    }
    if let Some(risk) = facts.node_risk {
        findings.add(Check::NoNodeTolerance, "", strip_remedy(&risk.to_string()));
    }
    for (address, node) in &facts.nodes {
        if let Some(setting) = &node.unconfirmed_parity {
            let condition = "the environment would lower the parity, and is not in effect";
            findings.add_to_group(Check::ParityUnconfirmed, "node", address, condition);
            let remedy = format!(
                "Correct the STORAGE_CLASS variable and restart the node, or confirm it with `sarsen \
                 admin config set --force ALIAS {setting}`."
            );
            findings.set_remedy(Check::ParityUnconfirmed, remedy);
        }
    }
}

fn check_drives(facts: &Facts, findings: &mut Findings) {
    let mut add = |check, name: &str, state: &str| {
        findings.add(check, name, format!("drive {name} is {state}"));
    };
    for drive in facts.drives.values() {
        let name = &drive.name;
        match drive.status {
            Status::Offline(_) => add(Check::DriveOffline, name, "offline"),
            Status::ReadOnly => add(Check::DriveOffline, name, "read-only"),
            Status::Rebuilding => add(Check::DriveRebuilding, name, "being rebuilt"),
            Status::Full => add(Check::DriveFilling, name, "full"),
            Status::Online => {}
        }
        if drive.status != Status::Full && drive.used_percent >= NEARLY_FULL_PERCENT {
            add(
                Check::DriveFilling,
                name,
                &format!("{}% full", drive.used_percent),
            );
        }
    }
    for (address, node) in &facts.nodes {
        for path in &node.drives_with_own_metadata {
            let state = "not using the metadata directory";
            add(Check::MetadataNotMoved, &format!("{address}{path}"), state);
        }
        for (path, latency) in &node.drive_latencies {
            if *latency >= SLOW_DRIVE_LATENCY {
                let state = format!("slow: an operation takes {} ms", latency.as_millis());
                add(Check::DriveSlow, &format!("{address}{path}"), &state);
            }
        }
    }
}

fn check_space(facts: &Facts, findings: &mut Findings) {
    let Some(capacity) = &facts.capacity else {
        return;
    };
    let (forecast, fullest) = (&capacity.forecast, &capacity.fullest_drive);
    let percent = capacity.used_percent.max(fullest.used_percent);
    let is_low = percent >= SPACE_NOTICE_PERCENT;
    let free = format_size(capacity.free_bytes);
    let state = format!("the storage is {percent}% full, with {free} free");
    let is_tentative = health::is_tentative(forecast, fullest.is_shared);
    let has_drive_finding = fullest.used_percent >= NEARLY_FULL_PERCENT
        || (facts.drives.values()).any(|drive| drive.status == Status::Full);
    let check = if forecast.is_running_out && !is_tentative {
        Check::SpaceRunningOut
    } else if forecast.is_running_out {
        findings.add_caveat("filling up");
        Check::SpaceLow
    } else if is_low && !has_drive_finding {
        findings.add_caveat(format!("{percent}% full"));
        Check::SpaceLow
    } else {
        return;
    };
    findings.add(check, "", format!("{state}. {}", forecast.summary));
}

fn check_layouts(facts: &Facts, findings: &mut Findings) {
    for address in &facts.unreported_nodes {
        let condition = "the layout has not been compared since the cluster state was restored";
        findings.add_to_group(Check::LayoutUnconfirmed, "node", address, condition);
    }
    for name in &facts.spare_drives {
        findings.add_to_group(
            Check::SpaceUnused,
            "drive",
            name,
            "spare space is not in use",
        );
    }
    for report in facts.nodes.values().map(|node| &node.layout) {
        if let Some(blocker) = &report.repair_blocker {
            let message = format!("re-protection is blocked: {}", strip_remedy(blocker));
            findings.add(Check::ReprotectionBlocked, "", message);
        }
        if let percent @ GAIN_NOTICE_PERCENT.. = report.gain_percent {
            let message = format!("moving data would add {percent}% of usable capacity");
            findings.add(Check::SpaceUnused, "layout", message);
        }
    }
}

fn check_shared_disks(facts: &Facts, findings: &mut Findings) {
    let data_disks = facts.shared_disks.iter().map(|disk| (disk, false));
    let metadata_disks = facts.shared_metadata_disks.iter().map(|disk| (disk, true));
    for (disk, is_metadata) in data_disks.chain(metadata_disks) {
        let exceeds_parity = disk.shards > facts.parity;
        let (check, kind) = if is_metadata {
            (Check::SharedMetadataDisk, "metadata disk")
        } else if exceeds_parity && facts.is_cluster {
            (Check::SharedDiskExceedsParity, "disk")
        } else {
            (Check::SharedDisk, "disk")
        };
        let effect = if exceeds_parity {
            findings.add_caveat(UNPROTECTED);
            "there is no protection against its failure"
        } else {
            "they fail together"
        };
        let drives = disk
            .drives
            .iter()
            .filter_map(|number| facts.drives.get(number));
        let names = list_names(&Vec::from_iter(drives.map(|drive| drive.name.as_str())));
        let count = disk.drives.len();
        let message = format!(
            "{count} drives share the {kind} {}, so {effect}: {names}",
            disk.name
        );
        findings.add(check, &names, message);
    }
}

fn check_notifications(facts: &Facts, findings: &mut Findings) {
    let mut targets: BTreeMap<&str, TargetStatus> = BTreeMap::new();
    for target in facts.nodes.values().flat_map(|node| &node.event_targets) {
        targets
            .entry(&target.arn)
            .and_modify(|sum| sum.merge(target.clone()))
            .or_insert_with(|| target.clone());
    }
    for (arn, target) in targets {
        let mut add = |check, problem: &str| {
            findings.add(check, arn, format!("notification target {arn} {problem}"));
        };
        let state = target.state.as_str();
        let lag_minutes = target.oldest_seconds / 60;
        if target.is_full && target.overflow == "drop" {
            add(
                Check::EventsUndelivered,
                "has a full backlog, and new events are dropped",
            );
        } else if target.is_full {
            add(
                Check::BacklogRejectsWrites,
                "has a full backlog, and writes that it subscribes to fail",
            );
        } else if target.backlog > 0 && state != TargetStatus::ONLINE {
            add(
                Check::EventsUndelivered,
                &format!("is {state} and has undelivered events"),
            );
        } else if matches!(state, "offline" | "invalid") {
            add(Check::EventsUndelivered, &format!("is {state}"));
        } else if lag_minutes >= LAG_WARNING_MINUTES {
            add(
                Check::EventsUndelivered,
                &format!("lags by {lag_minutes} minutes"),
            );
        }
        if target.dead_letters > 0 {
            add(Check::EventsUndelivered, "has dead letters");
        }
        if target.is_dropping {
            add(Check::RecordsBeingDropped, "is losing events");
        }
        if let count @ 1.. = target.dropped {
            add(
                Check::RecordsDropped,
                &format!("has missed events ({count} dropped since the last restart)"),
            );
        }
    }
}

fn check_log_targets(facts: &Facts, findings: &mut Findings) {
    let reports = facts.nodes.values().flat_map(|node| &node.log_targets);
    for target in LogTargetStatus::sum(reports.cloned()) {
        let name = &target.name;
        if let count @ 1.. = target.dead_letters {
            let message = format!("{name} has refused records, which are kept: {count}");
            findings.add(Check::RecordsRefused, name, message);
        }
        if target.is_dropping {
            let message = format!("records for {name} are being dropped");
            findings.add(Check::RecordsBeingDropped, name, message);
        }
    }
}

fn check_replication(facts: &Facts, findings: &mut Findings) {
    let mut add = |check, name: &str, condition: &str| {
        findings.add_to_group(check, "bucket", name, condition)
    };
    let lagging = format!("replication lags by over {LAG_WARNING_MINUTES} minutes");
    for NodeFacts { replication, .. } in facts.nodes.values() {
        for bucket in &replication.offline {
            add(
                Check::ReplicationOffline,
                bucket,
                "a replication target is offline",
            );
        }
        for bucket in &replication.incomplete {
            add(
                Check::ReplicationIncomplete,
                bucket,
                "a replication target has missed changes",
            );
        }
        for (bucket, seconds) in &replication.lags {
            if seconds / 60 >= LAG_WARNING_MINUTES {
                add(Check::ReplicationLagging, bucket, &lagging);
            }
        }
    }
    let Some(sites) = &facts.sites else {
        findings.add(
            Check::CheckIncomplete,
            "",
            "the check of the standby site timed out",
        );
        return;
    };
    if sites.replaced.is_some() {
        let message = "this site was replaced when its standby was promoted, and serves only root";
        findings.add(Check::SiteReplaced, "", message);
        return;
    }
    if sites.primary.is_some() {
        findings.add(Check::StandbySite, "", "this site is a read-only standby");
    }
    if sites.primary.iter().chain(&sites.standby).any(|site| {
        site.lag_seconds(sites.now_ms) / 60 >= LAG_WARNING_MINUTES
            || !site.progress.exceptions.is_empty()
            || !site.progress.error.is_empty()
    }) {
        findings.add(Check::StandbyBehind, "", "the standby site is not current");
    }
}

fn check_updates(facts: &Facts, findings: &mut Findings) {
    if facts.is_unfinalized {
        let remedy = format!(
            "Run `sarsen admin update finalize`, which removes the unencrypted shares. If the \
             finding remains: {}",
            Check::SecretOnDrives.remedy()
        );
        findings.set_remedy(Check::SecretOnDrives, remedy);
    }
    if let Some(RolloutFacts { kind, status }) = facts.rollout {
        let message = format!("a rolling {kind} is {status}");
        if matches!(status, "staging" | "running") {
            findings.add(Check::UpdateRunning, "", message);
            return;
        }
        findings.add(Check::UpdateHalted, "", message);
    } else if facts.is_unfinalized {
        let message = "some features of this release, such as `admin secret rotate`, are off until the update is finalized";
        findings.add(Check::UpdateUnfinalized, "", message);
    }
    let versions = BTreeSet::from_iter(facts.nodes.values().map(|node| node.version.as_str()));
    if versions.len() > 1 {
        let versions = list_names(&Vec::from_iter(versions));
        findings.add(
            Check::MixedVersions,
            "",
            format!("nodes run different versions: {versions}"),
        );
    }
}

fn check_import(facts: &Facts, findings: &mut Findings) {
    for import in facts.nodes.values().map(|node| &node.import) {
        if import.phase.is_partial() {
            let message = "clients get 503, because the import of MinIO's drives is unfinished";
            findings.add(Check::ImportUnfinished, "", message);
        } else if import.phase == ImportPhase::Complete {
            let message = format!(
                "the import is finished, and MinIO's files still take space. Versions found: {}. \
                 Not imported: {}. Notes: {}",
                import.versions, import.missing.count, import.notes.count
            );
            findings.add(Check::ImportNotFreed, "", message);
        }
        for drive in &import.changed_drives {
            let condition = "MinIO has written since the import";
            findings.add_to_group(Check::MinioHasWritten, "drive", drive, condition);
        }
    }
}

fn check_configuration(facts: &Facts, findings: &mut Findings) {
    for kind in &facts.paused_jobs {
        let check = if *kind == JobKind::Heal {
            Check::HealPaused
        } else {
            Check::JobPaused
        };
        findings.add(check, kind.name(), format!("the {kind} job is paused"));
    }
    if facts.public_buckets.is_none() {
        findings.add(
            Check::CheckIncomplete,
            "",
            "the check of the bucket policies timed out",
        );
    }
    for (bucket, access) in facts.public_buckets.iter().flatten() {
        let (check, condition) = match access {
            PublicAccess::Read => (Check::BucketPublicRead, "anonymous users can read"),
            PublicAccess::Write => (Check::BucketPublicWrite, "anonymous users can write"),
            PublicAccess::List => (
                Check::BucketPublicAcl,
                "anonymous users can list, and objects can be public",
            ),
            PublicAccess::Objects => (Check::BucketPublicAcl, "objects can be public"),
        };
        findings.add_to_group(check, "bucket", bucket, condition);
    }
    for bucket in facts
        .nodes
        .values()
        .flat_map(|node| &node.ignored_acl_buckets)
    {
        let condition = "clients send the ACL public-read, but ACLs are disabled";
        findings.add_to_group(Check::AclIgnored, "bucket", bucket, condition);
    }
    for node in &facts.departed_nodes {
        let condition = format!("{} with the current cluster secret", node.reason);
        findings.add_to_group(
            Check::SecretOnDepartedNode,
            "node",
            &node.address,
            &condition,
        );
    }
    if let Some(warning) = &facts.weak_password {
        findings.add(Check::WeakRootPassword, "", warning);
    }
    for (kind, percents) in [
        ("bucket", &facts.quota_percents),
        ("tag", &facts.tag_quota_percents),
    ] {
        for (name, _) in percents
            .iter()
            .filter(|(_, percent)| *percent >= QUOTA_NOTICE_PERCENT)
        {
            let condition = "the quota is reached or nearly reached";
            findings.add_to_group(Check::QuotaReached, kind, name, condition);
        }
    }
    for host in &facts.offline_oidc_hosts {
        findings.add(
            Check::OidcOffline,
            host,
            format!("the OIDC provider at {host} is offline"),
        );
    }
    if facts.is_ldap_offline {
        findings.add(Check::LdapOffline, "", "the LDAP server is offline");
    }
    if let percent @ STATE_WARNING_PERCENT.. = facts.state_used_percent {
        findings.add(
            Check::ClusterStateFilling,
            "",
            format!("the cluster state is {percent}% full"),
        );
    }
}
