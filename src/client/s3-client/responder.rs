//! Tells the responses of the intended server from those of a proxy or of another server.

use http::Method;

use crate::request::{ApiRequest, ApiResponse};

/// The response header in which Sarsen identifies itself to a replication source.
pub const SERVER_ID: &str = "x-sarsen-server-id";

/// The server whose responses a client accepts.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Responder {
    /// Any HTTP server.
    #[default]
    Any,
    /// Any S3 server. Not all send a request ID, so only errors with a body can be checked.
    PlainS3,
    /// Sarsen or MinIO.
    WithRequestId,
    /// The Sarsen deployment with this [`SERVER_ID`].
    Sarsen(String),
}

impl Responder {
    /// Returns whether a caller may draw conclusions from a response.
    pub(crate) fn accepts(&self, request: &ApiRequest, response: &ApiResponse) -> bool {
        let has_request_id = !response.header("x-amz-request-id").is_empty();
        match self {
            // These only cause a retry. MinIO sends 426 without an ID for an unknown admin route.
            _ if matches!(response.status.as_u16(), 426 | 429 | 502..=504) => true,
            Self::Any => true,
            Self::PlainS3 => {
                has_request_id
                    || response.status.is_success()
                    || request.method == Method::HEAD
                    || response.parse_xml("Error").is_ok()
            }
            Self::WithRequestId => has_request_id,
            Self::Sarsen(id) => response.header(SERVER_ID) == id,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn accepts(responder: &Responder, status: u16, header: (&'static str, &str)) -> bool {
        let mut response = ApiResponse {
            status: status.try_into().unwrap(),
            headers: http::HeaderMap::new(),
            body: "<html/>".into(),
        };
        response.headers.insert(header.0, header.1.parse().unwrap());
        responder.accepts(&ApiRequest::new(Method::PUT, "b", "k"), &response)
    }

    #[test]
    fn page_of_a_proxy_is_not_accepted() {
        let proxy = ("server", "nginx");
        let known = Responder::Sarsen("a".to_owned());
        for status in [200, 204, 400, 404, 412] {
            assert!(!accepts(&Responder::WithRequestId, status, proxy));
            assert!(accepts(
                &Responder::WithRequestId,
                status,
                ("x-amz-request-id", "1")
            ));
            assert!(!accepts(&known, status, (SERVER_ID, "b")));
            assert!(accepts(&known, status, (SERVER_ID, "a")));
        }
        assert!(!accepts(&Responder::PlainS3, 404, proxy));
        assert!(accepts(&known, 503, proxy));
    }
}
