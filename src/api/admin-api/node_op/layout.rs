//! Requests to show and change the layout of a pool.

use http::Method;
use s3_types::{Query, S3Error};

use crate::request::invalid_argument;

/// An operation on a layout. `admin_types::layout` has the request bodies.
#[derive(Debug, PartialEq, Eq)]
pub enum LayoutOp {
    /// Describes this pool, or all pools in use.
    Status(Option<u16>),
    /// Registers drives.
    Add,
    /// Returns the effect of a change.
    Plan,
    /// Starts a change.
    Apply {
        /// Whether it may lower fault tolerance.
        force: bool,
    },
    /// Drops the remaining moves of this pool.
    Cancel(Option<u16>),
    /// Removes drives permanently.
    Remove {
        /// Whether they are destroyed, and may still hold data.
        force: bool,
    },
}

impl LayoutOp {
    /// Returns `None` for other routes.
    pub(crate) fn parse(
        method: &Method,
        path: &str,
        query: &Query,
    ) -> Result<Option<Self>, S3Error> {
        let force = query.value("force") == Some("true");
        let pool = || {
            let pool = query.value("pool").map(str::parse).transpose();
            pool.map_err(|_| invalid_argument("The pool must be a number."))
        };
        Ok(Some(match (method.as_str(), path) {
            ("GET", "layout/status") => Self::Status(pool()?),
            ("POST", "layout/add") => Self::Add,
            ("POST", "layout/plan") => Self::Plan,
            ("POST", "layout/apply") => Self::Apply { force },
            ("POST", "layout/cancel") => Self::Cancel(pool()?),
            ("POST", "layout/remove") => Self::Remove { force },
            _ => return Ok(None),
        }))
    }

    /// Returns whether no policy can grant the operation (decision 0079).
    ///
    /// An added drive is formatted and receives the cluster state, at a path and address of the
    /// caller's choice. A forced removal can lose data, like abandoning a pool.
    pub(crate) fn needs_root(&self) -> bool {
        matches!(self, Self::Add | Self::Remove { force: true })
    }
}
