//! The paths at which metrics are served.

use crate::v3::Selection;

/// A page of version 2. A metric can be on several.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    /// The cluster: capacity, drives, health, repair. MinIO's dashboards also expect the scraped
    /// node's process and requests here.
    Cluster,
    /// This node: its process, its drives and its requests.
    Node,
    /// Buckets.
    Bucket,
    /// Resources of this node, drive by drive.
    Resource,
}

/// A metrics endpoint.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Endpoint {
    /// The single page of version 1.
    V1,
    /// One page of version 2.
    V2(Scope),
    /// Some groups of version 3.
    V3(Selection),
    /// A path of version 3 that names no group. It has no metrics.
    UnknownGroup,
}

impl Endpoint {
    /// Returns the endpoint at `path`, if any.
    pub fn parse(path: &str) -> Option<Self> {
        if path == "/minio/prometheus/metrics" {
            return Some(Self::V1);
        }
        if let Some(group) = path.strip_prefix("/minio/metrics/v3") {
            return Some(Selection::parse(group).map_or(Self::UnknownGroup, Self::V3));
        }
        Some(Self::V2(match path.strip_prefix("/minio/v2/metrics/")? {
            "cluster" => Scope::Cluster,
            "node" => Scope::Node,
            "bucket" => Scope::Bucket,
            "resource" => Scope::Resource,
            _ => return None,
        }))
    }
}
