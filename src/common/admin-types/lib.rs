//! The operations ([`routes`]) and JSON documents of the MinIO-compatible admin API, shared by the
//! server and the client.
//!
//! Routes are relative to `/minio/admin/v3/`. Times are RFC 3339 strings. After a change, run
//! `scripts/openapi`: the OpenAPI document and the console's types are generated from this crate.
//!
//! # Invariants
//!
//! - Field names, number types and the choice between `null` and an absent field are part of the
//!   API: `mc` and the MinIO SDKs depend on them.
//! - The client also reads the responses of MinIO, which omits fields and adds others. Missing
//!   fields take their defaults, and unknown ones are ignored. A state is a string, not an enum,
//!   so that an unknown one can still be printed.
//! - No type that this crate defines is stored in Raft. The documents that are also stored come
//!   from `stored-types`, whose names are frozen.
//! - Deserializing drops unknown fields. To pass a document on, keep the original [`Value`].
//!
//! # Examples
//!
//! ```
//! use admin_types::pools::RebalanceStatus;
//!
//! let response = serde_json::json!({ "ID": "1f0c", "pools": null, "stoppedAt": "never" });
//! let status: RebalanceStatus = admin_types::from_response(&response)?;
//! assert_eq!((status.id.as_str(), status.pools.len()), ("1f0c", 0));
//! # Ok::<(), serde_json::Error>(())
//! ```

pub mod access;
pub mod access_keys;
pub mod advisor;
pub mod audit;
pub mod batch;
pub mod buckets;
pub mod bulk;
pub mod capacity;
pub mod config;
pub mod damage;
pub mod diagnostics;
pub mod error;
pub mod events;
pub mod fault_map;
pub mod heal;
pub mod history;
pub mod iam;
pub mod iam_archive;
pub mod import;
pub mod info;
pub mod jobs;
pub mod kms;
pub mod layout;
pub mod lifecycle;
pub mod links;
pub mod node_ca;
#[cfg(feature = "openapi")]
#[cfg(test)]
mod openapi;
pub mod parity;
pub mod pools;
pub mod prefixes;
pub mod replication;
pub mod routes;
pub mod secret;
pub mod service;
pub mod speed_test;
pub mod standby;
pub mod tenants;
pub mod update;
pub mod usage;

use serde::de::DeserializeOwned;
use serde_json::Value;

/// Deserializes a response, treating `null` and negative numbers as absent.
///
/// MinIO sends `null` for empty lists and maps, and -1 for unknown sizes and indexes.
///
/// # Errors
///
/// Fails if a known field has another type.
pub fn from_response<T: DeserializeOwned + Default>(response: &Value) -> serde_json::Result<T> {
    without_placeholders(response).map_or_else(|| Ok(T::default()), serde_json::from_value)
}

fn without_placeholders(value: &Value) -> Option<Value> {
    Some(match value {
        Value::Null => return None,
        Value::Number(number) if number.as_i64().is_some_and(i64::is_negative) => return None,
        Value::Array(items) => items.iter().filter_map(without_placeholders).collect(),
        Value::Object(fields) => fields
            .iter()
            .filter_map(|(name, value)| Some((name.clone(), without_placeholders(value)?)))
            .collect(),
        other => other.clone(),
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn reads_nulls_negative_numbers_and_unknown_fields() {
        let response = json!({
            "backend": { "standardSCParity": -1, "totalSets": null, "onlineDisks": 4 },
            "servers": [{ "uptime": 7, "network": null, "drives": [{ "pool_index": -1 }] }],
            "pools": { "0": { "1": { "id": 1, "objectsCount": 3 } } },
            "services": { "kms": {}, "audit": null },
        });
        let info: info::ServerInfo = from_response(&response).unwrap();
        assert_eq!((info.backend.online_disks, info.pools[&0][&1].id), (4, 1));
        assert_eq!(info.servers[0].report.as_ref().unwrap().uptime, Some(7));

        let response = json!({ "Summary": "finished", "Items": [{ "objectSize": -1 }] });
        let status: heal::HealStatus = from_response(&response).unwrap();
        assert_eq!((&*status.summary, status.items.len()), ("finished", 1));
        assert!(from_response::<heal::HealStatus>(&json!({ "items": 1 })).is_err());
    }

    #[test]
    fn damage_entry_distinguishes_null_from_absent() {
        let unchecked = json!({ "bucket": "b", "key": "k", "state": "unknown", "error": "e" });
        let mut entry: damage::DamageEntry = from_response(&unchecked).unwrap();
        assert_eq!(json!(entry), unchecked);
        entry.previous = Some(None);
        assert_eq!(json!(entry).get("previous"), Some(&Value::Null));
    }
}
