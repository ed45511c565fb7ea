//! Services whose methods are all unary.
//!
//! Each gets a `Request` and a `Response` enum with one variant per method, in place of tonic's
//! stubs. One function can then transport all methods, over gRPC or a simulated network.

use bytes::Bytes;

use crate::forward::{ForwardRequest, ForwardResponse};
use crate::{GossipMessage, raft};

/// Associates a request with the type of its response.
pub trait Call: Send + 'static {
    /// The successful response.
    type Response: Send + 'static;
}

impl Call for ForwardRequest {
    type Response = ForwardResponse;
}

impl Call for GossipMessage {
    type Response = ();
}

/// The request message of one method of the service whose request enum is `S`.
pub trait Method<S: Call>: Call + Into<S> {
    /// Returns the response message, or `None` if it belongs to another method.
    fn extract_response(response: S::Response) -> Option<Self::Response>;
}

/// The request enum stands for a method that is chosen at run time.
impl<S: Call> Method<S> for S {
    fn extract_response(response: S::Response) -> Option<S::Response> {
        Some(response)
    }
}

/// The request or response of any method of a service.
pub trait ServiceMessage: Sized {
    /// The common prefix of the gRPC paths of the service.
    const PATH_PREFIX: &'static str;

    /// Returns the gRPC path of the method.
    fn path(&self) -> &'static str;

    /// Serialises the message. The result does not identify the method.
    fn encode(&self) -> Bytes;

    /// Parses a message. Returns `None` if it is malformed or `path` is not a known method.
    fn decode(path: &str, bytes: Bytes) -> Option<Self>;
}

/// Defines the enums of a service. The build script generates the invocations.
macro_rules! unary_service {
    ($prefix:literal $($method:ident($request:ty) -> $response:ty;)+) => {
        crate::service::unary_service!(enum Request $prefix $($method($request))+);
        crate::service::unary_service!(enum Response $prefix $($method($response))+);

        /// The gRPC paths of all methods, in the order of their declaration.
        pub const PATHS: &[&str] = &[$(concat!($prefix, stringify!($method))),+];

        impl crate::Call for Request {
            type Response = Response;
        }

        $(impl From<$request> for Request {
            fn from(request: $request) -> Self {
                Self::$method(request)
            }
        }

        impl crate::Call for $request {
            type Response = $response;
        }

        impl crate::Method<Request> for $request {
            fn extract_response(response: Response) -> Option<$response> {
                match response {
                    Response::$method(response) => Some(response),
                    _ => None,
                }
            }
        })+
    };
    (enum $name:ident $prefix:literal $($method:ident($message:ty))+) => {
        /// A message of the method that the variant names.
        #[derive(Debug, Clone, PartialEq)]
        pub enum $name {
            $($method($message)),+
        }

        impl crate::ServiceMessage for $name {
            const PATH_PREFIX: &'static str = $prefix;

            fn path(&self) -> &'static str {
                match self {
                    $(Self::$method(_) => concat!($prefix, stringify!($method))),+
                }
            }

            fn encode(&self) -> bytes::Bytes {
                match self {
                    $(Self::$method(message) => prost::Message::encode_to_vec(message).into()),+
                }
            }

            fn decode(path: &str, bytes: bytes::Bytes) -> Option<Self> {
                match path.strip_prefix($prefix)? {
                    $(stringify!($method) => prost::Message::decode(bytes).ok().map(Self::$method),)+
                    _ => None,
                }
            }
        }
    };
}

pub(crate) use unary_service;

impl raft::Request {
    /// Returns the field with the sender's generation, which every request has.
    pub fn generation_mut(&mut self) -> &mut u32 {
        match self {
            Self::AppendEntries(request) => &mut request.generation,
            Self::RequestVote(request) => &mut request.generation,
            Self::InstallSnapshot(request) => &mut request.generation,
            Self::Propose(request) => &mut request.generation,
            Self::ReadIndex(request) => &mut request.generation,
            Self::FetchCommitted(request) => &mut request.generation,
            Self::WaitApplied(request) => &mut request.generation,
            Self::GetStatus(request) => &mut request.generation,
            Self::FetchImage(request) => &mut request.generation,
            Self::Probe(request) => &mut request.generation,
        }
    }
}
