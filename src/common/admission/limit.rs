//! The shared resources of a node, and their sizes.

use std::time::Duration;

use crate::allocator::Budget;

/// A resource that accounts share. Amounts are bytes for memory, and otherwise counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Resource {
    /// Connections with a request that is running or waiting, other than a download.
    ActiveConnections,
    /// S3 request slots.
    Requests,
    /// Admin request slots. Deriving the key of an encrypted payload takes 64 MiB.
    AdminRequests,
    /// Memory for documents, forms, listings and the entry lists of ZIP downloads.
    Memory,
    /// Memory for snowball archives.
    ArchiveMemory,
    /// Memory for the events that streams have not delivered yet.
    EventMemory,
    /// Streams of bucket events.
    EventStreams,
    /// Trace, log and other admin streams.
    AdminStreams,
    /// Scans for the largest prefixes of a bucket.
    PrefixScans,
    /// Changes of the cluster state in progress.
    Proposals,
    /// Versions on their way to the standby site.
    StandbyTransfers,
    /// Connections with a download.
    Downloads,
    /// Memory that downloads hold until they end.
    DownloadMemory,
    /// Memory with which the downloads of fast clients read ahead.
    DownloadBuffers,
    /// Reads in progress for downloads without such buffers.
    DownloadReads,
}

impl Resource {
    /// All resources, in declaration order.
    pub(crate) const ALL: [Self; 15] = [
        Self::ActiveConnections,
        Self::Requests,
        Self::AdminRequests,
        Self::Memory,
        Self::ArchiveMemory,
        Self::EventMemory,
        Self::EventStreams,
        Self::AdminStreams,
        Self::PrefixScans,
        Self::Proposals,
        Self::StandbyTransfers,
        Self::Downloads,
        Self::DownloadMemory,
        Self::DownloadBuffers,
        Self::DownloadReads,
    ];

    /// Returns the size, until the configuration sets another.
    pub(crate) fn budget(self) -> Budget {
        match self {
            Self::ActiveConnections
            | Self::Downloads
            | Self::DownloadMemory
            | Self::DownloadBuffers
            | Self::DownloadReads => Budget::new(usize::MAX),
            Self::Requests => Budget::new(0),
            Self::AdminRequests => Budget::new(4).with_reserve(1).with_account_max(1),
            Self::Memory => Budget::new(192 << 20),
            Self::ArchiveMemory => Budget::new(416 << 20).with_reserve(32 << 20),
            Self::EventMemory => Budget::new(64 << 20),
            Self::EventStreams => Budget::new(512).with_account_max(128),
            Self::AdminStreams => Budget::new(32).with_reserve(8),
            Self::PrefixScans => Budget::new(4).with_reserve(1).with_account_max(1),
            Self::StandbyTransfers => Budget::new(128).with_account_max(32),
            Self::Proposals => Budget::new(64).with_reserve(48).with_account_max(2),
        }
    }

    /// Returns how long a request may wait, until the configuration sets another time.
    pub(crate) fn wait_max(self) -> Duration {
        match self {
            Self::StandbyTransfers | Self::DownloadReads => Duration::MAX,
            Self::AdminRequests | Self::PrefixScans => Duration::from_secs(60),
            Self::DownloadMemory => Duration::from_secs(5),
            _ => Duration::from_secs(30),
        }
    }
}

/// A limit that made the node reject a request, drop an event or close a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Limit {
    /// An account's share of a resource.
    Share(Resource),
    /// The request slots of public callers.
    UnauthenticatedRequests,
    /// The memory of public callers.
    UnauthenticatedMemory,
    /// Open connections.
    Connections,
    /// Open connections that have not authenticated.
    UnauthenticatedConnections,
    /// The open file limit of the process.
    FileDescriptors,
    /// The rate limit of a user.
    UserRate,
    /// The rate limit of a bucket.
    BucketRate,
}

impl Limit {
    /// Returns all limits.
    pub fn all() -> impl Iterator<Item = Self> {
        Resource::ALL.into_iter().map(Self::Share).chain([
            Self::UnauthenticatedRequests,
            Self::UnauthenticatedMemory,
            Self::Connections,
            Self::UnauthenticatedConnections,
            Self::FileDescriptors,
            Self::UserRate,
            Self::BucketRate,
        ])
    }

    /// Returns the separate limit, if any, that metrics report for links and anonymous callers.
    pub(crate) fn public_part(resource: Resource) -> Option<Self> {
        match resource {
            Resource::Requests => Some(Self::UnauthenticatedRequests),
            Resource::Memory => Some(Self::UnauthenticatedMemory),
            _ => None,
        }
    }

    /// Returns the name used in errors, metrics and logs.
    pub fn name(self) -> &'static str {
        match self {
            Self::Share(Resource::ActiveConnections) => "active_connections",
            Self::Share(Resource::Requests) => "requests",
            Self::Share(Resource::AdminRequests) => "admin_requests",
            Self::Share(Resource::Memory) => "memory",
            Self::Share(Resource::ArchiveMemory) => "archive_memory",
            Self::Share(Resource::EventMemory) => "event_memory",
            Self::Share(Resource::EventStreams) => "event_streams",
            Self::Share(Resource::AdminStreams) => "admin_streams",
            Self::Share(Resource::PrefixScans) => "prefix_scans",
            Self::Share(Resource::Proposals) => "proposals",
            Self::Share(Resource::StandbyTransfers) => "standby_transfers",
            Self::Share(Resource::Downloads) => "downloads",
            Self::Share(Resource::DownloadMemory) => "download_memory",
            Self::Share(Resource::DownloadBuffers) => "download_buffers",
            Self::Share(Resource::DownloadReads) => "download_reads",
            Self::UnauthenticatedRequests => "unauthenticated_requests",
            Self::UnauthenticatedMemory => "unauthenticated_memory",
            Self::Connections => "connections",
            Self::UnauthenticatedConnections => "unauthenticated_connections",
            Self::FileDescriptors => "file_descriptors",
            Self::UserRate => "user_rate",
            Self::BucketRate => "bucket_rate",
        }
    }
}
