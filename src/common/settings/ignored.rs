//! MinIO's settings that have no counterpart in Sarsen.
//!
//! Tuning is stored and returned, so that provisioning tools converge, but has no effect. A missing
//! feature can only be off. Neither appears in the list of subsystems or in the console.

use crate::declare::{Group, Key, Scope};
use crate::syntax::SECRET;

const DURATION: &str = "duration";
const NUMBER: &str = "number";
const SWITCH: &str = "on|off";
const TEXT: &str = "string";
const NO_EFFECT: &str = "accepted for compatibility with MinIO; has no effect";

macro_rules! tuning {
    ($($group:ident { $($kind:ident: $($key:ident)+;)+ })+) => {
        &[$(Group {
            name: stringify!($group),
            id: stringify!($group),
            description: NO_EFFECT,
            scope: Scope::Runtime,
            keys: &[
                $($(Key::new("", stringify!($key).as_bytes(), $kind, NO_EFFECT),)+)+
                Key::new("", b"comment", TEXT, "Optional comment."),
            ],
        }),+]
    };
}

const TUNING: &[Group] = tuning! {
    api {
        DURATION: cluster_deadline delete_cleanup_interval remote_transport_deadline;
        NUMBER: replication_max_workers replication_max_lrg_workers replication_workers
            replication_failed_workers transition_workers object_max_versions;
        SWITCH: disable_odirect gzip_objects odirect sync_events;
        TEXT: list_quorum replication_priority;
    }
    batch { DURATION: expiration_workers_wait keyrotation_workers_wait replication_workers_wait; }
    browser { TEXT: csp_policy referrer_policy; }
    callhome { SWITCH: enable; DURATION: frequency; }
    compression { SWITCH: enable allow_encryption; TEXT: extensions mime_types; }
    drive { DURATION: max_timeout; }
    heal { DURATION: max_sleep; NUMBER: drive_workers max_io; }
    ilm { NUMBER: expiration_workers transition_workers; }
    scanner {
        DURATION: cycle max_wait;
        NUMBER: alert_excess_folders alert_excess_versions delay;
        TEXT: idle_speed;
    }
    site { TEXT: name; }
    storage_class { TEXT: inline_block; }
    subnet { SECRET: api_key license proxy; }
};

const ONLY_OFF: &[Key] = &[Key::new("", b"enable", SWITCH, "Must be off.").default("off")];

const fn missing_feature(name: &'static str) -> Group {
    Group {
        name,
        id: name,
        description: "not supported",
        scope: Scope::Targets,
        keys: ONLY_OFF,
    }
}

/// The subsystems on which an operator would rely for access control, auditing or events.
pub(crate) const MISSING_FEATURES: &[Group] = &[
    missing_feature("audit_kafka"),
    missing_feature("etcd"),
    missing_feature("lambda_webhook"),
    missing_feature("notify_elasticsearch"),
    missing_feature("notify_mysql"),
    missing_feature("notify_nsq"),
    missing_feature("policy_opa"),
    missing_feature("policy_plugin"),
];

/// Returns the groups of this module. Some extend a subsystem of the same name.
pub(crate) fn groups() -> impl Iterator<Item = &'static Group> {
    TUNING.iter().chain(MISSING_FEATURES)
}

/// Looks up a key of MinIO's tuning.
pub(crate) fn tuning_key(subsystem: &str, name: &str) -> Option<&'static Key> {
    let group = TUNING.iter().find(|group| group.name == subsystem)?;
    group.keys.iter().find(|key| key.name == name)
}

impl Key {
    /// Returns whether this is tuning that has no effect.
    pub(crate) fn is_ignored(&self) -> bool {
        self.doc == NO_EFFECT
    }

    /// Returns whether this is tuning, and `value` does not have its type.
    pub(crate) fn is_invalid_tuning(&self, value: &str) -> bool {
        self.is_ignored()
            && match self.kind {
                DURATION => types::parse_duration(value).is_none(),
                NUMBER => value.parse::<f64>().is_err(),
                SWITCH => types::parse_bool(value).is_none(),
                _ => false,
            }
    }
}
