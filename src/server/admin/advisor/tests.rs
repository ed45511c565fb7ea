//! Provokes every check from the facts of a healthy cluster.

use admin_types::advisor::Severity;
use admin_types::capacity::Capacity;
use admin_types::standby::{PeerSite, SiteStatus};
use node_drives::sharing::SharedDisk;
use server_node::node_facts::JobFacts;
use types::DriveNumber;

use super::facts::DriveFacts;
use super::*;

const MANUAL: &str = include_str!("../../../../docs/monitor/advisor.md");

/// Returns facts in which every measurement is just short of its threshold.
fn healthy() -> Facts {
    let mut node = NodeFacts {
        certificate_expiry_s: Some(14 * SECS_PER_DAY + 1),
        drive_latencies: [("/d".into(), Duration::from_millis(499))].into(),
        jobs: [(
            "scrub".into(),
            JobFacts {
                is_failing: false,
                stalled_seconds: 3599,
            },
        )]
        .into(),
        event_targets: vec![TargetStatus {
            state: "online".into(),
            backlog: 1,
            oldest_seconds: 899,
            ..TargetStatus::default()
        }],
        ..NodeFacts::default()
    };
    node.replication.lags.push(("bucket".into(), 899));
    let drive = DriveFacts {
        name: "a/d".into(),
        status: Status::Online,
        used_percent: 89,
    };
    Facts {
        is_cluster: true,
        nodes: [("a".into(), node.clone()), ("b".into(), node)].into(),
        drives: [(DriveNumber::new(0), drive)].into(),
        capacity: Some(Capacity {
            used_percent: 74,
            ..Capacity::default()
        }),
        parity: 2,
        public_buckets: Some(Vec::new()),
        sites: Some(SiteStatus {
            now_ms: 899_000,
            standby: Some(PeerSite::default()),
            ..SiteStatus::default()
        }),
        state_used_percent: 79,
        ..Facts::default()
    }
}

impl Facts {
    fn node(&mut self) -> &mut NodeFacts {
        self.nodes.get_mut("b").unwrap()
    }

    fn drive(&mut self) -> &mut DriveFacts {
        self.drives.get_mut(&DriveNumber::new(0)).unwrap()
    }

    fn space(&mut self) -> &mut Capacity {
        self.capacity.as_mut().unwrap()
    }

    fn target(&mut self) -> &mut TargetStatus {
        &mut self.node().event_targets[0]
    }

    fn job(&mut self) -> &mut JobFacts {
        self.node().jobs.get_mut("scrub").unwrap()
    }

    fn sites(&mut self) -> &mut SiteStatus {
        self.sites.as_mut().unwrap()
    }

    fn fail_self_check(&mut self, name: &str) {
        self.node()
            .faults
            .insert(name.into(), "cause; remedy".into());
    }

    fn share_disk(&mut self, drives: u8) {
        let shards = drives.into();
        let drives = DriveNumber::all().take(drives.into()).collect();
        self.shared_disks.push(SharedDisk {
            name: "sda".into(),
            shards,
            drives,
        });
    }

    fn set_rollout(&mut self, status: &'static str) {
        self.rollout = Some(RolloutFacts {
            kind: "update",
            status,
        });
    }

    fn publish(&mut self, bucket: &str, access: PublicAccess) {
        self.public_buckets
            .as_mut()
            .unwrap()
            .push((bucket.into(), access));
    }
}

/// A check, and a change that provokes it and no other.
type Case = (Check, fn(&mut Facts));

const CASES: &[Case] = &[
    (Check::ObjectsLost, |facts| facts.node().heal.lost = 1),
    (Check::ObjectsLost, |facts| {
        facts.node().heal.undecidable = 1
    }),
    (Check::ReadsUnavailable, |facts| {
        facts.node().lacks_read_quorum = true
    }),
    (Check::WritesUnavailable, |facts| {
        facts.node().write_error = Some("full".into())
    }),
    (Check::NoRaftQuorum, |facts| {
        facts.node().lacks_raft_quorum = true
    }),
    (Check::Frozen, |facts| facts.node().is_frozen = true),
    (Check::RequestsFailing, |facts| {
        facts.node().recent_failures = 3
    }),
    (Check::QuotaReached, |facts| {
        facts.quota_percents.push(("photos".into(), 90))
    }),
    (Check::ObjectsDegraded, |facts| {
        facts.node().heal.unhealed = 1
    }),
    (Check::ObjectsDegraded, |facts| facts.missing_shards = 1),
    (Check::HealPending, |facts| {
        facts.node().heal.degraded = true
    }),
    (Check::ReducedParity, |facts| facts.reduced_parity = Some(1)),
    (Check::ParityOff, |facts| facts.reduced_parity = Some(0)),
    (Check::ParityOff, |facts| {
        facts.parity = 0;
        facts.is_parity_off = true;
    }),
    (Check::ParityUnconfirmed, |facts| {
        facts.node().unconfirmed_parity = Some("storage_class standard=EC:0".into())
    }),
    (Check::NoParity, |facts| facts.parity = 0),
    (Check::NoNodeTolerance, |facts| {
        facts.node_risk = Some(health::NodeRisk::StoredParity(1))
    }),
    (Check::CheckIncomplete, |facts| {
        facts.uncertainty = Some(Uncertainty::Parity)
    }),
    (Check::ObjectsDegraded, |facts| {
        facts.uncertainty = Some(Uncertainty::Shards)
    }),
    (Check::NodeOffline, |facts| {
        facts.offline_nodes.push("c".into())
    }),
    (Check::NodeUnreachable, |facts| {
        facts.unresponsive_nodes = [("c".into(), Vec::new())].into()
    }),
    (Check::NodeUnreachable, |facts| {
        facts.node().broken_links = [("a".into(), "no link".into())].into()
    }),
    (Check::NodeUnreachable, |facts| facts.fail_self_check("dns")),
    (Check::NodeSlow, |facts| facts.fail_self_check("sync")),
    (Check::NodeSlow, |facts| {
        facts.node().slow_peers = ["a".into()].into()
    }),
    (Check::NodeFaulty, |facts| {
        facts.fail_self_check("of a newer release")
    }),
    (Check::ClockSkew, |facts| facts.fail_self_check("clock")),
    (Check::NodeDrained, |facts| {
        facts.drained_nodes.push("a".into())
    }),
    (Check::DriveOffline, |facts| {
        facts.drive().status = Status::Offline("".into())
    }),
    (Check::DriveOffline, |facts| {
        facts.drive().status = Status::ReadOnly
    }),
    (Check::DriveRebuilding, |facts| {
        facts.drive().status = Status::Rebuilding
    }),
    (Check::DriveFilling, |facts| {
        facts.drive().status = Status::Full
    }),
    (Check::DriveFilling, |facts| facts.drive().used_percent += 1),
    (Check::DriveFilling, |facts| {
        facts.drive().used_percent = 90;
        facts.space().fullest_drive.used_percent = 90;
    }),
    (Check::SpaceLow, |facts| facts.space().used_percent += 1),
    (Check::SpaceLow, |facts| {
        let space = facts.space();
        space.used_percent = 80;
        (space.forecast.is_running_out, space.forecast.is_other_data) = (true, true);
    }),
    (Check::SpaceRunningOut, |facts| {
        facts.space().forecast.is_running_out = true
    }),
    (Check::DriveSlow, |facts| {
        facts.node().drive_latencies = [("/d".into(), SLOW_DRIVE_LATENCY)].into()
    }),
    (Check::ReprotectionBlocked, |facts| {
        facts.node().layout.repair_blocker = Some("cause; remedy".into())
    }),
    (Check::LayoutUnconfirmed, |facts| {
        facts.unreported_nodes = ["c".into()].into()
    }),
    (Check::SpaceUnused, |facts| {
        facts.spare_drives.push("a/e".into())
    }),
    (Check::SpaceUnused, |facts| {
        facts.node().layout.gain_percent = 10
    }),
    (Check::SharedDiskExceedsParity, |facts| facts.share_disk(3)),
    (Check::SharedDisk, |facts| facts.share_disk(2)),
    (Check::SharedDisk, |facts| {
        facts.is_cluster = false;
        facts.share_disk(4);
    }),
    (Check::MetadataDirFilling, |facts| {
        facts.node().metadata_used_percent = METADATA_WARNING_PERCENT
    }),
    (Check::MetadataNotMoved, |facts| {
        facts.node().drives_with_own_metadata.push("/d".into())
    }),
    (Check::SharedMetadataDisk, |facts| {
        facts.share_disk(4);
        facts.shared_metadata_disks = std::mem::take(&mut facts.shared_disks);
    }),
    (Check::KeyUnavailable, |facts| {
        facts.node().key_error = Some("sealed".into())
    }),
    (Check::KeyTokenExpiring, |facts| {
        facts.node().key_token_expiry_s = Some(SECS_PER_DAY)
    }),
    (Check::LdapOffline, |facts| facts.is_ldap_offline = true),
    (Check::OidcOffline, |facts| {
        facts.offline_oidc_hosts.push("login".into())
    }),
    (Check::BacklogRejectsWrites, |facts| {
        facts.target().is_full = true
    }),
    (Check::EventsUndelivered, |facts| {
        facts.nodes.remove("a");
        facts.target().is_full = true;
        facts.target().overflow = "drop".into();
    }),
    (Check::EventsUndelivered, |facts| {
        facts.nodes.remove("a");
        facts.target().backlog = 0;
        facts.target().state = "offline".into();
    }),
    (Check::EventsUndelivered, |facts| {
        facts.target().state = "missing".into()
    }),
    (Check::EventsUndelivered, |facts| {
        facts.target().oldest_seconds += 1
    }),
    (Check::EventsUndelivered, |facts| {
        facts.target().dead_letters = 1
    }),
    (Check::LogTargetOffline, |facts| {
        facts.node().offline_webhooks = ["audit".into()].into()
    }),
    (Check::RecordsRefused, |facts| {
        facts.node().log_targets.push(LogTargetStatus {
            dead_letters: 1,
            ..LogTargetStatus::default()
        })
    }),
    (Check::RecordsBeingDropped, |facts| {
        facts.node().log_targets.push(LogTargetStatus {
            is_dropping: true,
            ..LogTargetStatus::default()
        })
    }),
    (Check::RecordsBeingDropped, |facts| {
        facts.target().is_dropping = true
    }),
    (Check::RecordsDropped, |facts| facts.target().dropped = 1),
    (Check::RecordsDropped, |facts| {
        facts.node().lost_audit_records = 1
    }),
    (Check::RecordsBeingDropped, |facts| {
        facts.node().audit_history.is_dropping = true
    }),
    (Check::RecordsDropped, |facts| {
        facts.node().audit_history.dropped = 1
    }),
    (Check::ReplicationOffline, |facts| {
        facts.node().replication.offline.push("bucket".into())
    }),
    (Check::ReplicationLagging, |facts| {
        facts.node().replication.lags[0].1 += 1
    }),
    (Check::ReplicationIncomplete, |facts| {
        facts.node().replication.incomplete.push("bucket".into())
    }),
    (Check::StandbyBehind, |facts| facts.sites().now_ms += 1000),
    (Check::SiteReplaced, |facts| {
        facts.sites().primary = Some(PeerSite::default());
        facts.sites().replaced = Some(Default::default());
    }),
    (Check::StandbySite, |facts| {
        facts.sites().primary = Some(PeerSite::default())
    }),
    (Check::HealPaused, |facts| {
        facts.paused_jobs = [JobKind::Heal].into()
    }),
    (Check::JobPaused, |facts| {
        facts.paused_jobs = [JobKind::Relocation].into()
    }),
    (Check::JobFailing, |facts| facts.job().is_failing = true),
    (Check::JobStalled, |facts| facts.job().stalled_seconds += 1),
    (Check::UpdateHalted, |facts| facts.set_rollout("halted")),
    (Check::UpdateHalted, |facts| facts.set_rollout("paused")),
    (Check::UpdateRunning, |facts| {
        facts.set_rollout("running");
        facts.node().version = "2".into();
    }),
    (Check::UpdateUnfinalized, |facts| {
        facts.is_unfinalized = true
    }),
    (Check::MixedVersions, |facts| {
        facts.node().version = "2".into()
    }),
    (Check::CertificateExpired, |facts| {
        facts.now_s = 15 * SECS_PER_DAY
    }),
    (Check::CertificateExpiring, |facts| facts.now_s += 1),
    (Check::BucketPublicWrite, |facts| {
        facts.publish("bucket", PublicAccess::Write)
    }),
    (Check::BucketPublicRead, |facts| {
        facts.publish("bucket", PublicAccess::Read)
    }),
    (Check::BucketPublicAcl, |facts| {
        facts.publish("bucket", PublicAccess::Objects)
    }),
    (Check::AclIgnored, |facts| {
        facts.node().ignored_acl_buckets.push("bucket".into())
    }),
    (Check::WeakRootPassword, |facts| {
        facts.weak_password = Some("short".into())
    }),
    (Check::SecretRotationUnfinished, |facts| {
        facts.node().has_unfinished_rotation = true
    }),
    (Check::SecretOnDepartedNode, |facts| {
        facts.departed_nodes.push(Default::default())
    }),
    (Check::SetupFailed, |facts| {
        facts.node().has_setup_failed = true
    }),
    (Check::ImportUnfinished, |facts| {
        facts.node().import.phase = ImportPhase::Incomplete
    }),
    (Check::MinioHasWritten, |facts| {
        facts.node().import.changed_drives.push("/d".into())
    }),
    (Check::ImportNotFreed, |facts| {
        facts.node().import.phase = ImportPhase::Complete
    }),
    (Check::RootCredentialMismatch, |facts| {
        facts.node().has_root_mismatch = true
    }),
    (Check::PlainHttp, |facts| facts.node().is_plain_http = true),
    (Check::SecretOnDrives, |facts| {
        facts.node().has_secret_on_drives = true
    }),
    (Check::ClusterStateFilling, |facts| {
        facts.state_used_percent += 1
    }),
    (Check::CheckIncomplete, |facts| facts.public_buckets = None),
    (Check::CheckIncomplete, |facts| facts.sites = None),
];

#[test]
fn each_fault_causes_exactly_its_finding() {
    assert_eq!(evaluate(&healthy()).findings, []);
    for (check, provoke) in CASES {
        let mut facts = healthy();
        provoke(&mut facts);
        let report = evaluate(&facts);
        let found = report.findings.iter().map(|finding| finding.check);
        assert_eq!(Vec::from_iter(found), [*check]);
        assert_eq!(report.healthy, check.severity() == Severity::Notice);
    }
}

#[test]
fn every_check_has_a_case_and_a_manual_section_with_its_severity() {
    for check in Check::ALL {
        assert!(
            CASES.iter().any(|case| case.0 == *check),
            "no case for {check:?}"
        );
        let section = format!("\n### {}\n\n{:?}. ", check.id(), check.severity());
        assert!(MANUAL.contains(&section), "the manual lacks {section:?}");
    }
    assert_eq!(MANUAL.matches("\n### ").count(), Check::ALL.len());
}

#[test]
fn remedies_and_messages_follow_the_cause() {
    type Provoke = fn(&mut Facts);
    let describe = |provoke: Provoke, check| {
        let mut facts = healthy();
        facts.node().has_secret_on_drives = true;
        facts.node().heal.unhealed = 1;
        facts.reduced_parity = Some(1);
        facts.node_risk = Some(NodeRisk::StoredParity(1));
        provoke(&mut facts);
        let mut findings = evaluate(&facts).findings.into_iter();
        let found = findings.find(|finding| finding.check == check).unwrap();
        found.message + &found.remedy
    };
    let cases: [(Provoke, _, _); 4] = [
        (|it| it.rrs_parity = 1, Check::NoNodeTolerance, "rrs=EC:2"),
        (|it| it.rrs_parity = 1, Check::ReducedParity, "rrs=EC:2"),
        (
            |it| it.is_unfinalized = true,
            Check::SecretOnDrives,
            "finalize",
        ),
        (
            |it| it.offline_nodes.push("c".into()),
            Check::ObjectsDegraded,
            "while drives are offline",
        ),
    ];
    for (provoke, check, text) in cases {
        assert!(describe(provoke, check).contains(text), "{check:?}");
        assert!(!describe(|_| {}, check).contains(text), "{check:?}");
    }
}

#[test]
fn little_space_and_missing_protection_qualify_the_verdict() {
    let mut facts = healthy();
    facts.is_cluster = false;
    facts.share_disk(2);
    assert!(evaluate(&facts).caveats.is_empty());
    facts.share_disk(4);
    facts.space().fullest_drive.used_percent = 79;
    let report = evaluate(&facts);
    assert!(report.healthy);
    assert_eq!(report.caveats, ["79% full", UNPROTECTED]);
}

#[test]
fn report_is_bounded_escaped_and_sorted_by_severity() {
    let mut facts = healthy();
    for number in 0..1000 {
        facts.publish(&format!("b{number:03}"), PublicAccess::Read);
        facts.offline_nodes.push(number.to_string());
    }
    facts.node().key_error = Some(format!("\x1b[2J\n\u{202e}{}", "x".repeat(10_000)));
    let findings = evaluate(&facts).findings.into_iter();
    let messages = Vec::from_iter(findings.map(|finding| finding.message));
    assert!(messages[0].contains(r"\u{1b}[2J\n\u{202e}x") && messages[0].len() < 600);
    assert_eq!(
        messages[9..],
        [
            "992 more of this kind",
            "buckets b000, b001, b002 and 997 more: anonymous users can read"
        ]
    );
}

#[test]
fn check_of_a_newer_release_can_be_read() {
    assert_eq!(
        serde_json::from_str::<Check>(r#""new""#).unwrap(),
        Check::Unknown
    );
}
