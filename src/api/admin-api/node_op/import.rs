//! Requests about the import of MinIO's drives.

use admin_types::import::ImportOptions;
use http::Method;
use s3_types::Query;

/// An operation on the import.
#[derive(Debug, PartialEq, Eq)]
pub enum ImportOp {
    /// Describes it.
    Status,
    /// Accepts the list with this ID.
    Accept(String),
    /// Starts another pass.
    Repeat(ImportOptions),
    /// Deletes MinIO's files, including those of the list with this ID, if it is not empty.
    Free(String),
}

impl ImportOp {
    /// Returns `None` for other routes.
    pub(crate) fn parse(method: &Method, path: &str, query: &Query) -> Option<Self> {
        let value = |name| query.value(name).unwrap_or_default().to_owned();
        let is_set = |name| query.value(name) == Some("true");
        Some(match (method.as_str(), path) {
            ("GET", "import/status") => Self::Status,
            ("POST", "import/accept") => Self::Accept(value("list")),
            ("POST", "import/repeat") => Self::Repeat(ImportOptions {
                applies_lifecycle: is_set("apply-lifecycle"),
                accepts_differences: is_set("accept-differences"),
            }),
            ("POST", "import/free") => Self::Free(value("discard")),
            _ => return None,
        })
    }
}
