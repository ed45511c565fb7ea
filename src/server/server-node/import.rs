//! The interface to the import of MinIO's drives, which `server-import` implements.

use admin_api::response::AdminResponse;
use admin_api::{AdminContext, ImportOp};
use admin_types::import::ImportStatus;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use s3_types::S3Error;

use crate::local_node::LocalNode;

/// This node's part in the import.
pub trait DriveImport: Send + Sync {
    /// Returns what this node knows, without the entries of the lists. Does no I/O.
    fn summary(&self) -> ImportStatus;

    /// Executes an authorized admin request.
    fn handle<'a>(
        &'a self,
        op: ImportOp,
        ctx: &'a AdminContext,
    ) -> BoxFuture<'a, Result<AdminResponse, S3Error>>;

    /// Executes the request of another node. An error is a one-line message.
    fn serve_peer(&self, request: Bytes) -> BoxFuture<'_, Result<Bytes, String>>;
}

impl LocalNode {
    pub(crate) fn import_summary(&self) -> ImportStatus {
        let import = self.import.get();
        import.map(|import| import.summary()).unwrap_or_default()
    }
}
