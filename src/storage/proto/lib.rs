//! The protobuf messages between nodes, generated from `proto/`, and their conversions.
//!
//! The `rpc` crate transports these messages. The crates that interpret them implement [`Convert`]
//! for their own types.
//!
//! # Invariants
//!
//! A received message may come from another release. Conversions never panic on it, and never
//! replace an unknown variant or enum value with one that has another meaning.
//!
//! # Examples
//!
//! ```
//! use proto::Convert;
//! use types::StorageClass;
//!
//! let code: i32 = StorageClass::Reduced.to_proto();
//! assert_eq!(StorageClass::from_proto(code), Some(StorageClass::Reduced));
//! assert_eq!(StorageClass::from_proto(99), None);
//! ```

pub mod codec;
mod convert;
pub mod node_control;
mod service;

#[allow(
    missing_docs,
    clippy::wildcard_imports,
    clippy::too_many_lines,
    clippy::large_enum_variant,
    reason = "generated"
)]
mod generated {
    tonic::include_proto!("sarsen.node");

    /// The messages of `node_admin.proto`.
    pub mod admin {
        tonic::include_proto!("sarsen.node.admin");
        tonic::include_proto!("sarsen.node.admin.NodeAdmin");
    }

    /// The messages of `bootstrap.proto`.
    pub mod bootstrap {
        tonic::include_proto!("sarsen.node.bootstrap");
    }

    /// The messages of `forward.proto`.
    pub mod forward {
        tonic::include_proto!("sarsen.node.forward");
    }

    /// The messages of `operator.proto`.
    pub mod operator {
        tonic::include_proto!("sarsen.node.operator");
    }

    /// The messages of `raft.proto`.
    pub mod raft {
        tonic::include_proto!("sarsen.node.raft");
        tonic::include_proto!("sarsen.node.raft.Raft");
    }
}

pub use convert::Convert;
pub use generated::*;
pub use prost::Message;
pub use service::{Call, Method, ServiceMessage};
