//! The Raft-replicated cluster state: buckets, IAM, settings, topology and slot leases.
//!
//! Every node holds the whole [`State`] in memory. [`ClusterState::propose`] commits a [`Command`],
//! and [`ClusterState::view`] returns the locally applied state. The Raft log and snapshots are
//! encrypted and mirrored over the metadata KV stores of the node's drives. This crate does not
//! handle object data.
//!
//! "Commit rule N" in comments refers to `docs/internals/commit-protocol.md`.
//!
//! # Invariants
//!
//! Applying a command is deterministic: timestamps and random values are part of the command. A
//! change is acknowledged only after a majority of the voters has stored it, each on a majority of
//! its drives.
//!
//! Entries and snapshots are JSON, keyed by the serialised names of fields and variants. Those
//! names must never change; the files in `golden/` check this. A new command or field needs a new
//! [`FormatLevel`], and a node never stores or applies anything above the level that it supports.
//!
//! # Epochs
//!
//! A log entry is identified by its [`Epoch`](types::Epoch): the generation of the cluster state
//! and the entry's index. The state also uses epochs as unique, increasing revisions and, packed
//! into a `u64`, as IDs.
//!
//! # Examples
//!
//! ```
//! use cluster_state::{Command, State};
//!
//! let mut state = State::default();
//! let name = "photos".to_owned();
//! let create = Command::CreateBucket { name, id: 1, created_ms: 0, object_lock: false };
//! assert!(state.apply(1, &create).is_ok());
//! assert!(state.buckets.contains_key("photos"));
//! assert!(state.apply(2, &create).is_err());
//! ```

mod backup;
mod buckets;
mod built_in_keys;
mod bulk_jobs;
mod clock;
mod codec;
mod command;
mod command_error;
mod contact;
mod credential;
mod dedup;
mod degraded;
mod election;
mod error;
mod failover;
mod format_level;
#[cfg(feature = "fuzz")]
pub mod fuzz;
#[cfg(test)]
mod golden;
mod grants;
mod handle;
mod identities;
mod import;
mod indexed_map;
mod jobs;
mod keys;
mod layouts;
mod limits;
mod links;
mod member;
mod metrics;
mod mirror;
mod node_ca;
mod nodes;
mod parity;
mod policy_text;
mod probe;
mod proxy;
mod raft;
mod record_cipher;
mod recovery;
mod replication;
mod request_handler;
mod retained_quotas;
mod revision;
mod root;
mod safe_copies;
mod secret;
mod secret_history;
mod secret_rotation;
mod session_keys;
mod settings;
mod setup;
mod shared;
mod sites;
mod size;
mod snapshot;
mod state;
mod tag_quotas;
mod transport;
mod user_ids;
mod view;
mod voters;

pub use backup::{Backup, BackupError};
pub use buckets::{Bucket, BucketSetting, Encryption, Versioning};
pub use built_in_keys::{KeyMaterial, KeyVersions};
pub use bulk_jobs::{BulkChange, BulkJob, BulkJobs, JobCaller};
pub use clock::{CLOCK_SKEW_MAX, ClusterTime, WallClock, system_clock};
pub use command::{Command, LeaseGrant};
pub use command_error::CommandError;
pub use credential::{Credential, MINIO_DEFAULT_CREDENTIAL, weak_password_warning};
pub use drive::{FormatLevel, TooNew};
pub use error::{Error, ProposeError};
pub use format_level::{LeveledCommand, RaiseLevelError};
pub use handle::{ClusterState, ClusterStateConfig, NodeConfig, SNAPSHOT_INTERVAL_ENTRIES};
pub use identities::{
    AssignMode, FederatedGrant, FederatedRevocations, Group, Identities, IdentityChange,
    LookupFailure, LookupOutcome, NamedPolicy, PolicyTarget, RevocationTarget, ServiceAccount,
    Suspension, User, is_distinguished_name, link_policy,
};
pub use import::ImportRecord;
pub use indexed_map::{IndexKey, IndexedMap, IndexedRecord, Usage};
pub use jobs::{Jobs, JobsChange};
pub use keys::{
    KeyRotateSpec, KeysChange, MasterKeyState, RewrapJob, RewrapJobState, RewrapProgress,
};
pub use limits::{ANONYMOUS_PRINCIPAL, Limit, LimitExceeded, Limits, Principal, ROOT_PRINCIPAL};
pub use mirror::{MirrorMembers, PositionStore, RaftPosition, can_read_records};
pub use node_ca::{CaPhase, CaVersion, NodeCa};
pub use nodes::RegistryUpdate;
pub use parity::{ParityChange, StoredParity};
pub use policy_text::PolicyText;
pub use raft::SnapshotStats;
pub use record_cipher::StateCipher;
pub use recovery::{LocalRaftState, RecoveryCheckError, query_raft_status};
pub use replication::{
    ActiveRule, MissedChanges, RemoteTarget, Replication, ReplicationChange, Resync, STANDBY_ARN,
    Scan, TargetConfig,
};
pub use retained_quotas::RetainedQuota;
pub use revision::Subject;
pub use root::RootVotes;
pub use safe_copies::{AccessCopy, StandbyAccess};
pub use secret::{ClusterSecret, Share};
pub use secret_history::{SecretHistory, SecretVersion};
pub use secret_rotation::{Departure, SecretRotation, SecretState};
pub use session_keys::SessionKeys;
pub use settings::{Revision, Settings, SettingsChange};
pub use setup::{SetupAction, SetupProgress, SetupRecord};
pub use shared::{ChangeToken, Shared};
pub use sites::{PreparedBucket, PrimarySite, PromotionRecord, SiteChange, Sites, StandbySite};
pub use state::{DriveAssignment, Lease, PositionedDrive, State};
pub use tag_quotas::TagQuotas;
pub use transport::{PeerRaftStatus, RaftTransport, RaftTransportError, TransportFuture};
