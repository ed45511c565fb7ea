//! The fuzz targets. `docs/internals/testing.md` describes how to run and add them.

mod cluster;
mod credentials;
mod s3;

/// Parses an input and asserts properties of the result. Returns `None` if it is rejected.
type Check = fn(&[u8]) -> Option<()>;

pub(crate) struct Target {
    /// Also the name of the target's files in `seeds` and `corpus`.
    pub(crate) name: &'static str,
    check: Check,
    heap_bytes_max: u64,
}

impl Target {
    /// Creates a target with a heap limit that is ample for the 8 KiB inputs of `scripts/fuzz`.
    pub(crate) const fn new(name: &'static str, check: Check) -> Self {
        Self {
            name,
            check,
            heap_bytes_max: 32 << 20,
        }
    }

    /// Returns whether the parser accepted the input.
    ///
    /// # Panics
    ///
    /// If a property does not hold, or the heap limit is exceeded. libFuzzer's own limit on
    /// allocations needs a sanitizer, which stable Rust lacks.
    pub(crate) fn run(&self, input: &[u8]) -> bool {
        let mut accepted = false;
        let usage = allocation_counter::measure(|| accepted = (self.check)(input).is_some());
        let name = self.name;
        let peak = usage.bytes_max;
        assert!(
            peak <= self.heap_bytes_max,
            "{name} used {peak} bytes at its peak"
        );
        accepted
    }
}

pub(crate) const ALL: &[Target] = &[
    // Clients.
    Target::new("sigv4", credentials::sigv4),
    Target::new("sigv2", credentials::sigv2),
    Target::new("session_token", credentials::session_token),
    Target::new("metrics_token", credentials::metrics_token),
    Target::new("policy", credentials::policy),
    Target::new("s3_request", s3::request),
    Target::new("aws_chunked", s3::aws_chunked),
    Target::new("xml", s3::xml),
    Target::new("post_form", s3::post_form),
    Target::new("post_policy", s3::post_policy),
    Target::new("upload_id", ::s3_api::fuzz::upload_id),
    Target::new("tar_archive", ::s3_api::fuzz::tar_archive),
    Target::new("zip_directory", ::s3_api::fuzz::zip_directory),
    // The admin API and STS.
    Target::new("admin_request", admin::fuzz::admin_request),
    Target::new("admin_encryption", credentials::admin_encryption),
    Target::new("admin_json", admin::fuzz::admin_json),
    Target::new("admin_settings", admin::fuzz::admin_settings),
    // An archive may expand to 64 MiB, in a buffer that grows by doubling.
    Target {
        heap_bytes_max: 256 << 20,
        ..Target::new("admin_archive", admin::fuzz::admin_archive)
    },
    Target::new("release_bundle", cluster::release_bundle),
    Target::new("batch_job", admin::fuzz::batch_job),
    Target::new("sts_request", sts::fuzz::sts_request),
    Target::new("oidc_token", sts::fuzz::oidc_token),
    Target::new("ldap_name", credentials::ldap_name),
    // Other nodes.
    Target::new("join_exchange", rpc::fuzz::join_exchange),
    Target::new("rpc_message", rpc::fuzz::rpc_message),
    Target::new("rpc_stream", rpc::fuzz::rpc_stream),
    Target::new("forwarded_request", store::fuzz::forwarded_request),
    Target::new("forwarded_response", store::fuzz::forwarded_response),
    Target::new("gossip", cluster::gossip),
    Target::new("raft_message", cluster_state::fuzz::raft_message),
    // Drives and backups.
    Target::new("raft_snapshot", cluster_state::fuzz::raft_snapshot),
    Target::new("raft_commands", cluster::raft_commands),
    Target::new("state_backup", cluster::state_backup),
    Target::new("secret_shares", cluster::secret_shares),
    Target::new("log_header", drive::fuzz::log_header),
    Target::new("log_batch", drive::fuzz::log_batch),
    Target::new("manifest", drive::fuzz::manifest),
    Target::new("index_block", drive::fuzz::index_block),
    Target::new("index_run", drive::fuzz::index_run),
    Target::new("shard_header", drive::fuzz::shard_header),
    Target::new("drive_identity", drive::fuzz::drive_identity),
    Target::new("version_record", cluster::version_record),
    Target::new("envelope", cluster::envelope),
    Target::new("audit_segment", audit_history::fuzz::segment),
    Target::new("audit_manifest", audit_history::fuzz::manifest),
    // MinIO's drives.
    Target::new("minio_xl_meta", minio_drives::fuzz::xl_meta),
    Target::new("minio_s2", minio_drives::fuzz::s2),
];
