//! Intent, replicated: openraft inside, `propose` and `view` outside.
//!
//! Knows nothing of objects and shards; of drives only that they keep small records.

mod backup;
mod buckets;
mod built_in_keys;
mod command;
mod command_error;
mod credential;
mod dedup;
mod degraded;
mod error;
#[cfg(feature = "fuzz")]
pub mod fuzz;
#[cfg(test)]
mod golden;
mod handle;
mod identities;
mod indexed_map;
mod keys;
mod legacy_limits;
mod limits;
mod mirror;
mod node_ca;
mod policy_text;
mod pools;
mod proxy;
mod raft;
mod record_cipher;
mod recovery;
mod request_handler;
mod root;
mod secret;
mod session_keys;
mod settings;
mod shared;
mod size;
mod snapshot;
mod state;
mod transport;
mod view;
mod voters;

pub use backup::{Backup, BackupError};
pub use buckets::{Bucket, Encryption, Versioning};
pub use built_in_keys::{KeyMaterial, KeyVersions};
pub use command::{Command, LeaseGrant, PoolChange};
pub use command_error::CommandError;
pub use credential::{Credential, MINIO_DEFAULT_CREDENTIAL, weak_password_warning};
pub use error::{Error, ProposeError};
pub use handle::{ClusterState, ClusterStateConfig, NodeConfig, SNAPSHOT_INTERVAL_ENTRIES};
pub use identities::{
    AssignMode, FederatedRevocations, Group, Identities, IdentityChange, NamedPolicy, PolicyTarget,
    RevocationTarget, ServiceAccount, User, is_distinguished_name,
};
pub use indexed_map::{IndexKey, IndexedMap, IndexedRecord, Usage};
pub use keys::{
    KeyRotateSpec, KeysChange, MasterKeyState, RewrapJob, RewrapJobState, RewrapProgress,
};
pub use limits::{ANONYMOUS_PRINCIPAL, Limit, LimitExceeded, Limits, Principal, ROOT_PRINCIPAL};
pub use mirror::{can_decrypt_records, can_read_records, without_failed_pools};
pub use node_ca::{CaPhase, CaSeed, CaVersion, NodeCa};
pub use policy_text::PolicyText;
pub use pools::{MigrationStats, Pools, Transfer};
pub use raft::SnapshotStats;
pub use record_cipher::StateCipher;
pub use recovery::{LocalRaftState, PeerRaftStatus, RecoveryCheckError, query_raft_status};
pub use root::RootVotes;
pub use secret::{ClusterSecret, Share};
pub use session_keys::SessionKeys;
pub use settings::{Revision, Settings, SettingsChange};
pub use shared::{ChangeToken, Shared};
pub use state::{DriveAssignment, Lease, PositionedDrive, State};
pub use transport::{RaftTransport, RaftTransportError, TransportFuture};
