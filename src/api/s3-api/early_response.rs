//! The headers of a response that starts before its operation has finished.

use std::sync::Arc;

use http::StatusCode;
use parking_lot::Mutex;
use types::VersionId;

use crate::object::VERSION_ID;
use crate::response::S3Response;

/// What an operation knows about its response so far. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct EarlyResponse(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    headers: Option<S3Response>,
    version: Version,
}

/// The ID of the version that the operation creates.
#[derive(Clone, Copy, Default)]
enum Version {
    #[default]
    Absent,
    /// The version gets this ID if the response starts before its commit.
    Offered(VersionId),
    Announced(VersionId),
    /// The commit has begun, and assigns an ordinary ID.
    Committing,
}

impl EarlyResponse {
    /// Sets the headers to those of a response.
    pub(crate) fn set_headers(&self, headers: S3Response) {
        self.0.lock().headers = Some(headers);
    }

    /// Sets the version ID to announce if the response starts early.
    pub(crate) fn offer_version(&self, id: VersionId) {
        self.0.lock().version = Version::Offered(id);
    }

    /// Returns the ID that the version must get, if one has been announced. None is afterwards.
    pub(crate) fn begin_commit(&self) -> Option<VersionId> {
        let version = &mut self.0.lock().version;
        match *version {
            Version::Announced(id) => return Some(id),
            Version::Offered(_) => *version = Version::Committing,
            Version::Absent | Version::Committing => {}
        }
        None
    }

    /// Returns the response without its body, or `None` if it must wait for its version ID.
    pub(crate) fn start(&self) -> Option<S3Response> {
        let mut state = self.0.lock();
        let mut response = S3Response::xml(StatusCode::OK, String::new());
        match state.version {
            Version::Committing => return None,
            Version::Offered(id) | Version::Announced(id) => {
                state.version = Version::Announced(id);
                response = response.with_header(VERSION_ID, &id.to_string());
            }
            Version::Absent => {}
        }
        Some(match state.headers.take() {
            Some(headers) => response.with_headers_of(headers),
            None => response,
        })
    }
}
