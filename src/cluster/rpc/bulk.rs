//! gRPC streams of shard data, without copying the payload.
//!
//! The wire format is ordinary gRPC. The framing is written by hand, because the copies in tonic's
//! codec cost more CPU than TLS does.

use std::collections::VecDeque;
use std::marker::PhantomData;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use futures_util::stream::{self, Stream, StreamExt};
use http::header::{CONTENT_TYPE, TE};
use http::{HeaderMap, HeaderValue, Request, Response};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Incoming;
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint};
use proto::mux_response::Outcome;
use proto::stage_request::Step;
use tonic::Status;
use tonic::body::Body;
use tower::Service;

use crate::channel::{Connection, MESSAGE_LEN_MAX};

/// The paths of the methods of the `Shard` service.
pub(crate) const READ_PATH: &str = "/sarsen.node.Shard/Read";
pub(crate) const STAGE_PATH: &str = "/sarsen.node.Shard/Stage";
pub(crate) const COPY_PATH: &str = "/sarsen.node.Shard/Copy";

/// Length of the gRPC message header: a compression flag and a four-byte length.
const HEADER_LEN: usize = 5;
const GRPC: HeaderValue = HeaderValue::from_static("application/grpc");

/// A message that may carry shard data.
pub(crate) trait BulkMessage: Message + Default + 'static {
    /// The protobuf field number of the payload.
    const PAYLOAD_FIELD: u32 = 0;
    /// Removes and returns the payload, if there is one.
    fn take_payload(&mut self) -> Option<Bytes> {
        None
    }
}

impl BulkMessage for proto::MuxResponse {
    const PAYLOAD_FIELD: u32 = 8;

    fn take_payload(&mut self) -> Option<Bytes> {
        match self.outcome.take() {
            Some(Outcome::Frames(frames)) => Some(frames),
            other => {
                self.outcome = other;
                None
            }
        }
    }
}

impl BulkMessage for proto::Empty {}
impl BulkMessage for proto::StageResponse {}
impl BulkMessage for proto::CopyRequest {}
impl BulkMessage for proto::CopyResponse {}

impl BulkMessage for proto::StageRequest {
    const PAYLOAD_FIELD: u32 = 2;

    fn take_payload(&mut self) -> Option<Bytes> {
        match self.step.take() {
            Some(Step::Frames(frames)) => Some(frames),
            other => {
                self.step = other;
                None
            }
        }
    }
}

/// Encodes a message. The payload is not copied, and follows the other fields as its own chunk.
fn encode_chunks<M: BulkMessage>(mut message: M) -> impl Iterator<Item = Bytes> {
    let payload = message.take_payload();
    let mut header = BytesMut::with_capacity(HEADER_LEN + message.encoded_len() + 16);
    header.put_bytes(0, HEADER_LEN);
    // Encoding into a growable buffer cannot fail.
    let _ = message.encode(&mut header);
    if let Some(payload) = &payload {
        encode_key(M::PAYLOAD_FIELD, WireType::LengthDelimited, &mut header);
        encode_varint(payload.len() as u64, &mut header);
    }
    let payload = payload.unwrap_or_default();
    let len = u32::try_from(header.len() - HEADER_LEN + payload.len()).unwrap_or(u32::MAX);
    if let Some(len_field) = header.get_mut(1..HEADER_LEN) {
        len_field.copy_from_slice(&len.to_be_bytes());
    }
    [header.freeze(), payload]
        .into_iter()
        .filter(|chunk| !chunk.is_empty())
}

fn body<M: BulkMessage>(
    messages: impl Stream<Item = M> + Send + 'static,
    trailers: Option<HeaderMap>,
) -> Body {
    let data = messages.flat_map(|message| stream::iter(encode_chunks(message)).map(Frame::data));
    let trailers = stream::iter(trailers.map(Frame::trailers));
    Body::new(StreamBody::new(data.chain(trailers).map(Ok::<_, Status>)))
}

/// Calls a streaming method and returns its response stream.
pub(crate) async fn call<M: BulkMessage, A: Message + Default>(
    mut connection: Connection,
    path: &'static str,
    messages: impl Stream<Item = M> + Send + 'static,
) -> Result<MessageReader<A>, Status> {
    let request = Request::post(format!("https://node{path}"))
        .header(TE, "trailers")
        .header(CONTENT_TYPE, GRPC)
        .body(body(messages, None));
    let request = request.map_err(|error| Status::internal(error.to_string()))?;
    let response = connection.call(request).await.map_err(Status::from_error)?;
    match Status::from_header_map(response.headers()) {
        Some(status) if status.code() != tonic::Code::Ok => Err(status),
        _ => Ok(MessageReader {
            _connection: Some(connection),
            ..MessageReader::new(response.into_body())
        }),
    }
}

/// Builds a successful response from a stream of messages.
pub(crate) fn streaming_response<M: BulkMessage>(
    messages: impl Stream<Item = M> + Send + 'static,
) -> Response<Body> {
    let mut trailers = HeaderMap::new();
    trailers.insert(Status::GRPC_STATUS, HeaderValue::from_static("0"));
    let mut response = Response::new(body(messages, Some(trailers)));
    response.headers_mut().insert(CONTENT_TYPE, GRPC);
    response
}

/// Decodes gRPC messages from an HTTP body.
pub(crate) struct MessageReader<M> {
    body: Incoming,
    buffer: ChunkBuffer,
    /// Keeps the channel of a response open.
    _connection: Option<Connection>,
    marker: PhantomData<fn() -> M>,
}

impl<M: Message + Default> MessageReader<M> {
    pub(crate) fn new(body: Incoming) -> Self {
        Self {
            body,
            buffer: ChunkBuffer::default(),
            _connection: None,
            marker: PhantomData,
        }
    }

    /// Returns the next message, or `None` at the end of the stream.
    pub(crate) async fn next(&mut self) -> Result<Option<M>, Status> {
        loop {
            if let Some(message) = self.buffer.next_message()? {
                return Ok(Some(message));
            }
            let frame = match self.body.frame().await {
                Some(Ok(frame)) => frame,
                Some(Err(error)) => return Err(Status::from_error(error.into())),
                None if self.buffer.has_remaining() => {
                    return Err(Status::internal("truncated gRPC message"));
                }
                None => return Ok(None),
            };
            match frame.into_data() {
                Ok(data) => self.buffer.push(data),
                Err(frame) => {
                    let trailers = frame.trailers_ref().and_then(Status::from_header_map);
                    if let Some(status) =
                        trailers.filter(|trailers| trailers.code() != tonic::Code::Ok)
                    {
                        return Err(status);
                    }
                }
            }
        }
    }
}

/// A byte queue that keeps received chunks without copying them.
#[derive(Default)]
pub(crate) struct ChunkBuffer {
    chunks: VecDeque<Bytes>,
    len: usize,
}

impl ChunkBuffer {
    pub(crate) fn push(&mut self, chunk: Bytes) {
        if !chunk.is_empty() {
            self.len += chunk.len();
            self.chunks.push_back(chunk);
        }
    }

    /// Decodes and removes the first message, if it is complete.
    pub(crate) fn next_message<M: Message + Default>(&mut self) -> Result<Option<M>, Status> {
        let mut header = self.chunks.iter().flat_map(|chunk| chunk.iter().copied());
        let mut next = || header.next();
        let (Some(compressed), Some(a), Some(b), Some(c), Some(d)) =
            (next(), next(), next(), next(), next())
        else {
            return Ok(None);
        };
        let len = u32::from_be_bytes([a, b, c, d]) as usize;
        if compressed != 0 || len > MESSAGE_LEN_MAX {
            return Err(Status::out_of_range(format!(
                "message of {len} bytes is too large or compressed"
            )));
        }
        if self.len < HEADER_LEN + len {
            return Ok(None);
        }
        self.advance(HEADER_LEN);
        let message = M::decode((&mut *self).take(len));
        message
            .map(Some)
            .map_err(|error| Status::internal(error.to_string()))
    }
}

impl Buf for ChunkBuffer {
    fn remaining(&self) -> usize {
        self.len
    }

    fn chunk(&self) -> &[u8] {
        self.chunks.front().map_or(&[], |chunk| chunk)
    }

    fn advance(&mut self, mut count: usize) {
        self.len -= count;
        while let Some(chunk) = self.chunks.front_mut() {
            if count < chunk.len() {
                return chunk.advance(count);
            }
            count -= chunk.len();
            self.chunks.pop_front();
        }
    }

    /// Avoids the copy if the bytes lie within one chunk.
    fn copy_to_bytes(&mut self, count: usize) -> Bytes {
        if let Some(chunk) = self.chunks.front().filter(|chunk| count <= chunk.len()) {
            let bytes = chunk.slice(..count);
            self.advance(count);
            return bytes;
        }
        let mut joined = BytesMut::with_capacity(count);
        joined.put((&mut *self).take(count));
        joined.freeze()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frames_response(id: u64, frames: &[u8]) -> proto::MuxResponse {
        proto::MuxResponse {
            id,
            more: false,
            outcome: Some(Outcome::Frames(Bytes::copy_from_slice(frames))),
        }
    }

    #[test]
    fn messages_round_trip_for_any_chunk_size() {
        let begin = proto::MuxResponse {
            id: 7,
            ..proto::MuxResponse::default()
        };
        let sent = [
            begin,
            frames_response(8, b"frames"),
            frames_response(9, &[5; 300]),
            frames_response(10, b""),
        ];
        let joined: Vec<u8> = sent
            .iter()
            .cloned()
            .flat_map(encode_chunks)
            .flatten()
            .collect();
        for len in [1, 3, 4, 5, 16, 1000] {
            let mut buffer = ChunkBuffer::default();
            let mut received = Vec::new();
            for chunk in joined.chunks(len) {
                buffer.push(Bytes::copy_from_slice(chunk));
                while let Some(message) = buffer.next_message::<proto::MuxResponse>().unwrap() {
                    received.push(message);
                }
            }
            assert_eq!(received, sent, "{len}");
            assert!(!buffer.has_remaining());
        }
    }

    #[test]
    fn encoding_is_valid_protobuf_and_payload_is_not_copied() {
        let sent = frames_response(8, &[5; 300]);
        let Some(Outcome::Frames(frames)) = &sent.outcome else {
            unreachable!()
        };
        let address = frames.as_ptr();
        let chunks: Vec<Bytes> = encode_chunks(sent.clone()).collect();
        assert_eq!(chunks[1].as_ptr(), address);
        let joined = chunks.concat();
        assert_eq!(
            proto::MuxResponse::decode(&joined[HEADER_LEN..]).unwrap(),
            sent
        );
        let mut buffer = ChunkBuffer::default();
        chunks.into_iter().for_each(|chunk| buffer.push(chunk));
        let received = buffer
            .next_message::<proto::MuxResponse>()
            .unwrap()
            .unwrap();
        let Some(Outcome::Frames(frames)) = received.outcome else {
            unreachable!()
        };
        assert_eq!(frames.as_ptr(), address);
    }

    #[test]
    fn rejects_oversized_and_compressed_messages() {
        for header in [[0, 255, 0, 0, 0], [1, 0, 0, 0, 1]] {
            let mut buffer = ChunkBuffer::default();
            buffer.push(Bytes::copy_from_slice(&header));
            assert!(buffer.next_message::<proto::MuxResponse>().is_err());
        }
    }
}
