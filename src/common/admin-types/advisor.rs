//! The advisor's findings: everything that needs an operator's attention. A Sarsen extension.

use serde::{Deserialize, Serialize};

/// The response of `GET advisor`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "openapi", schemars(rename = "AdvisorReport"))]
pub struct Report {
    /// Whether no finding is more severe than a notice.
    pub healthy: bool,
    /// What the notices take away from that, such as `79% full`. Each can follow "Healthy, but".
    #[serde(default)]
    pub caveats: Vec<String>,
    /// The findings, most severe first. Those of one check are adjacent.
    pub findings: Vec<Finding>,
}

impl Report {
    /// Sorts the findings, and derives [`Self::healthy`] from them.
    pub fn new(mut findings: Vec<Finding>, caveats: Vec<String>) -> Self {
        findings.sort_by_key(|finding| (finding.severity, finding.check));
        Self {
            healthy: findings
                .iter()
                .all(|finding| finding.severity == Severity::Notice),
            caveats,
            findings,
        }
    }
}

/// A condition that needs attention. Its text has no secrets and no control characters.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
pub struct Finding {
    /// The kind of condition.
    pub check: Check,
    /// The severity of that check.
    pub severity: Severity,
    /// The affected nodes, drives, buckets or target. Empty for the whole deployment.
    pub subject: String,
    /// The condition, including its subject.
    pub message: String,
    /// What to do.
    pub remedy: String,
    /// The path and anchor of the check's section in the manual.
    pub manual: String,
}

/// How urgent a finding is. The most urgent sorts first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// Data is lost or unreadable, or requests are failing now.
    Critical,
    /// Data or service is affected or at risk.
    Warning,
    /// Advice or information.
    Notice,
}

impl Severity {
    /// Returns the name in documents and metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Critical => "critical",
            Self::Warning => "warning",
            Self::Notice => "notice",
        }
    }
}

macro_rules! checks {
    ($($name:ident, $id:literal, $severity:ident, $remedy:literal;)*) => {
        /// A kind of finding. `docs/monitor/advisor.md` describes each.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        #[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
        pub enum Check {
            $(
                #[doc = concat!("`", $id, "`.")]
                #[serde(rename = $id)]
                $name,
            )*
            /// A check of a newer release.
            #[serde(other, rename = "unknown")]
            Unknown,
        }

        impl Check {
            /// All checks of this release.
            pub const ALL: &[Self] = &[$(Self::$name),*];

            /// Returns the stable ID, which is used in documents, metrics and the manual.
            pub fn id(self) -> &'static str {
                match self {
                    $(Self::$name => $id,)*
                    Self::Unknown => "unknown",
                }
            }

            /// Returns the severity of its findings.
            pub fn severity(self) -> Severity {
                match self {
                    $(Self::$name => Severity::$severity,)*
                    Self::Unknown => Severity::Warning,
                }
            }

            /// Returns what the operator should do.
            pub fn remedy(self) -> &'static str {
                match self {
                    $(Self::$name => $remedy,)*
                    Self::Unknown => "",
                }
            }
        }
    };
}

checks! {
    ObjectsLost, "objects-lost", Critical,
        "Bring back any offline drives. List the versions with `sarsen admin heal -r`, and \
         restore them from a backup.";
    ReadsUnavailable, "reads-unavailable", Critical,
        "Bring the offline nodes or drives back. Do not empty or replace them.";
    WritesUnavailable, "writes-unavailable", Critical,
        "Bring the offline nodes or drives back, or free space on full drives.";
    NoRaftQuorum, "no-raft-quorum", Critical,
        "Bring a majority of the nodes back with their drives, and check the network between \
         them.";
    Frozen, "frozen", Critical,
        "Run `sarsen admin service unfreeze`.";
    SiteReplaced, "site-replaced", Critical,
        "Send the clients to the new primary. Run `sarsen standby status` for the next steps.";
    RequestsFailing, "requests-failing", Warning,
        "Run `sarsen admin trace --errors` for the cause. `SlowDown` means overload.";
    QuotaReached, "quota-reached", Notice,
        "Delete objects or old versions, or raise the limit with `sarsen quota set`.";
    ObjectsDegraded, "objects-degraded", Warning,
        "Postpone maintenance. Heal writes the shards once the drives are online and have space.";
    HealPending, "heal-pending", Notice,
        "Wait for the heal scan before you stop a node. `sarsen admin jobs` shows its progress.";
    ReducedParity, "reduced-parity", Notice,
        "To give these objects the current parity, run `sarsen admin parity apply`.";
    ParityOff, "parity-off", Warning,
        "Raise `storage_class standard`, or the STORAGE_CLASS_STANDARD variable if it is set, and run \
         `sarsen admin parity apply`.";
    ParityUnconfirmed, "parity-unconfirmed", Notice,
        "Correct the STORAGE_CLASS variable and restart the node, or confirm its value with `sarsen \
         admin config set --force`.";
    NoParity, "no-parity", Notice,
        "Keep a backup, or use several drives with parity.";
    NoNodeTolerance, "no-node-tolerance", Warning,
        "Use three or more nodes, with parity for all drives of one node. `sarsen admin layout \
         plan` shows whether another width helps.";
    NodeOffline, "node-offline", Warning,
        "Read the node's log. Start it, repair its network, or replace it.";
    NodeUnreachable, "node-unreachable", Warning,
        "Check the node's log, firewall and DNS record. Stop any machine that it has replaced.";
    NodeSlow, "node-slow", Warning,
        "Check the node's CPU load, drives and network.";
    NodeFaulty, "node-faulty", Warning,
        "Read the node's log. Restart it if the fault persists.";
    ClockSkew, "clock-skew", Warning,
        "Synchronize the node's clock with NTP.";
    NodeDrained, "node-drained", Warning,
        "After the maintenance, run `sarsen admin node undrain`.";
    DriveOffline, "drive-offline", Warning,
        "Check the mount and the kernel log. Remount or replace the drive.";
    DriveRebuilding, "drive-rebuilding", Warning,
        "Postpone maintenance. `sarsen admin jobs` shows the progress.";
    DriveFilling, "drive-filling", Warning,
        "Delete objects or old versions, or add drives.";
    SpaceRunningOut, "space-running-out", Warning,
        "Add drives, delete objects or old versions, or stop what is writing to the drives.";
    SpaceLow, "space-low", Notice,
        "Plan to add drives, or remove old versions and other programs' files.";
    DriveSlow, "drive-slow", Warning,
        "Check the drive's load and SMART data. Replace it if only this drive is slow.";
    ReprotectionBlocked, "reprotection-blocked", Warning,
        "Bring the offline drives back, replace them, or add drives with `sarsen admin layout add`.";
    LayoutUnconfirmed, "layout-unconfirmed", Warning,
        "Start these nodes. If they are destroyed, run `sarsen admin layout remove --force`.";
    SpaceUnused, "space-unused", Notice,
        "To use the space, run `sarsen admin layout plan`, then `sarsen admin layout apply`.";
    SharedDiskExceedsParity, "shared-disk-exceeds-parity", Warning,
        "Check for missing mounts. Give each drive its own disk.";
    SharedDisk, "shared-disk", Notice,
        "For data that matters, give each drive its own disk, or keep a backup.";
    MetadataDirFilling, "metadata-dir-filling", Warning,
        "Enlarge its file system, or move the directory to a larger one.";
    MetadataNotMoved, "metadata-not-moved", Warning,
        "Correct the cause that the node logs with `failed to move the index`, and restart it.";
    SharedMetadataDisk, "shared-metadata-disk", Notice,
        "Mirror the SSD unless the other nodes can rebuild all of these drives.";
    KeyUnavailable, "key-unavailable", Critical,
        "Restore the key server or its credentials. If the key is new, create it with `sarsen \
         admin kms key create`.";
    KeyTokenExpiring, "key-token-expiring", Warning,
        "Give the node a periodic token (`vault token create -orphan -period=24h`), or a login that \
         Vault accepts.";
    LdapOffline, "ldap-offline", Warning,
        "Restore the LDAP server, or correct its settings.";
    OidcOffline, "oidc-offline", Warning,
        "Restore the OIDC provider, or correct its settings.";
    BacklogRejectsWrites, "backlog-rejects-writes", Critical,
        "Restore the target, or raise its `queue_limit`. `sarsen admin event status` gives the \
         cause.";
    EventsUndelivered, "events-undelivered", Warning,
        "Run `sarsen admin event status` for the cause, and restore the target.";
    LogTargetOffline, "log-target-offline", Warning,
        "Restore the webhook before its queue fills.";
    RecordsRefused, "records-refused", Warning,
        "Find the status in the log, correct the webhook, and run `sarsen admin event retry` with its \
         name.";
    RecordsBeingDropped, "records-being-dropped", Warning,
        "Find the cause in the log. Restore the target, free space, or raise the limit of its queue.";
    RecordsDropped, "records-dropped", Notice,
        "Find the cause in the log. Dropped records cannot be recovered.";
    ReplicationOffline, "replication-offline", Warning,
        "Run `sarsen replicate status` for the cause, and restore the target.";
    ReplicationLagging, "replication-lagging", Warning,
        "Run `sarsen replicate status`. Restore the target, or raise its bandwidth limit.";
    ReplicationIncomplete, "replication-incomplete", Warning,
        "Run `sarsen replicate backlog`, correct the cause, and start a resync.";
    StandbyBehind, "standby-behind", Warning,
        "Run `sarsen standby status` on the primary.";
    StandbySite, "standby-site", Notice,
        "Send writes to the primary site.";
    HealPaused, "heal-paused", Warning,
        "Run `sarsen admin jobs resume`.";
    JobPaused, "job-paused", Notice,
        "Run `sarsen admin jobs resume`.";
    JobFailing, "job-failing", Warning,
        "Read its last error in `sarsen admin jobs`.";
    JobStalled, "job-stalled", Warning,
        "Run `sarsen admin jobs` to see what it waits for.";
    UpdateHalted, "update-halted", Warning,
        "Run `sarsen admin update status`, then resume, cancel or roll back.";
    UpdateRunning, "update-running", Notice,
        "Follow it with `sarsen admin update status`.";
    UpdateUnfinalized, "update-unfinalized", Notice,
        "When you no longer need to roll back, run `sarsen admin update finalize`.";
    MixedVersions, "mixed-versions", Warning,
        "Complete the update with `sarsen admin update`, or roll it back.";
    CertificateExpired, "certificate-expired", Critical,
        "Renew the certificate.";
    CertificateExpiring, "certificate-expiring", Warning,
        "Renew the certificate.";
    BucketPublicWrite, "bucket-public-write", Warning,
        "Run `sarsen anonymous set private`, and use upload links or presigned URLs instead.";
    BucketPublicRead, "bucket-public-read", Notice,
        "If this is not intended, run `sarsen anonymous set private`.";
    BucketPublicAcl, "bucket-public-acl", Notice,
        "If this is not intended, disable ACLs with `sarsen ownership remove`.";
    AclIgnored, "acl-ignored", Notice,
        "To publish such uploads, enable ACLs with `sarsen ownership set`, or run `sarsen \
         anonymous set download`.";
    WeakRootPassword, "weak-root-password", Warning,
        "Run `sarsen admin root rotate`.";
    SecretRotationUnfinished, "secret-rotation-unfinished", Warning,
        "Run `sarsen admin secret rotate`.";
    SecretOnDepartedNode, "secret-on-departed-node", Notice,
        "Unless its drives and state directory are erased, run `sarsen admin secret rotate`.";
    SetupFailed, "setup-failed", Warning,
        "Correct the cause that the node logs with `failed to apply the setup file`.";
    ImportUnfinished, "import-unfinished", Critical,
        "Run `sarsen admin import status`.";
    MinioHasWritten, "minio-has-written", Warning,
        "Stop MinIO. To add its writes, run `sarsen admin import repeat`; `sarsen admin import \
         status` shows how to discard them.";
    ImportNotFreed, "import-not-freed", Notice,
        "Review `sarsen admin import status`. When you no longer need to go back to MinIO, run \
         `sarsen admin import free`.";
    RootCredentialMismatch, "root-credential-mismatch", Notice,
        "Configure the current root credential on the node, and keep a copy: only the current \
         password recovers the drives if the state directory is lost. The log gives the reason.";
    PlainHttp, "plain-http", Notice,
        "Install a certificate or start with `--tls auto`, unless a proxy terminates TLS.";
    SecretOnDrives, "secret-on-drives", Notice,
        "Set `SARSEN_STATE_DIR` to a persistent directory off the drives. The `Secret` line of the \
         node's banner gives the reason.";
    ClusterStateFilling, "cluster-state-filling", Warning,
        "Remove unused buckets, policies and access keys.";
    CheckIncomplete, "check-incomplete", Warning,
        "Try again. If this persists, check the load of the nodes.";
}
