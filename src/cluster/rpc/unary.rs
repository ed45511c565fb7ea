//! Both ends of a unary gRPC method of any [`ServiceMessage`].
//!
//! tonic sees only serialised messages, so its call machinery is not compiled for each method.

use bytes::{Buf, BufMut, Bytes};
use http::uri::PathAndQuery;
use hyper::body::Incoming;
use proto::{Call, ServiceMessage};
use tonic::body::Body;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::{Request, Response, Status};

use crate::channel::{Connection, MESSAGE_LEN_MAX, origin};
use crate::mux_server::malformed_request;
use crate::service::NodeService;

/// Calls the method at `path` with a serialised request.
pub(crate) async fn call(
    connection: Connection,
    path: &'static str,
    request: Bytes,
) -> Result<Bytes, Status> {
    let mut client = tonic::client::Grpc::with_origin(connection, origin())
        .max_decoding_message_size(MESSAGE_LEN_MAX)
        .max_encoding_message_size(MESSAGE_LEN_MAX);
    let path = PathAndQuery::from_static(path);
    let response = client.unary(Request::new(request), path, BytesCodec).await;
    response.map(Response::into_inner)
}

/// Serves one call with the handler that is registered for `R`.
pub(crate) async fn serve<R>(
    service: NodeService,
    request: http::Request<Incoming>,
) -> http::Response<Body>
where
    R: ServiceMessage + Call<Response: ServiceMessage>,
{
    let uri = request.uri().clone();
    let method = tower::service_fn(move |request: Request<Bytes>| {
        let service = service.clone();
        let request = R::decode(uri.path(), request.into_inner());
        async move {
            let request = request.ok_or_else(malformed_request)?;
            let response = service.dispatch_call(request, None).await?;
            Ok::<_, Status>(Response::new(response.encode()))
        }
    });
    let mut server = tonic::server::Grpc::new(BytesCodec)
        .max_decoding_message_size(MESSAGE_LEN_MAX)
        .max_encoding_message_size(MESSAGE_LEN_MAX);
    server.unary(method, request).await
}

/// Passes serialised messages through unchanged.
struct BytesCodec;

impl Codec for BytesCodec {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for BytesCodec {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, message: Bytes, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put(message);
        Ok(())
    }
}

impl Decoder for BytesCodec {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }
}
