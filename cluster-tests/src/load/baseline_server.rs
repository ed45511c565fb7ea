//! A minimal hyper server that gives an upper bound for HTTP throughput on this machine, either
//! from memory or with file reads and checksums.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::fs::File;
use std::io;
use std::net::SocketAddr;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::thread;

use bytes::{Bytes, BytesMut};
use http::{Method, Request, Response};
use http_body::{Body, Frame, SizeHint};
use http_body_util::{BodyExt, Either};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::net::TcpListener;
use tokio::sync::mpsc;

use super::body::Bodies;

/// Bytes read and hashed per step.
const CHUNK_LEN: usize = 1 << 20;
/// Maximum number of chunks queued for the socket.
const READ_AHEAD_CHUNKS: usize = 8;

/// A GET body served from the shared pool without copying.
struct MemoryBody {
    bodies: Bodies,
    seed: u64,
    sent: u64,
    size: u64,
}

impl Body for MemoryBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        if self.sent == self.size {
            return Poll::Ready(None);
        }
        let chunk = self
            .bodies
            .chunk(self.seed, self.sent, self.size - self.sent);
        self.sent += chunk.len() as u64;
        Poll::Ready(Some(Ok(Frame::data(chunk))))
    }

    fn is_end_stream(&self) -> bool {
        self.sent == self.size
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.size - self.sent)
    }
}

/// A GET body that a dedicated thread reads from a file and hashes.
struct HashedFileBody {
    chunks: mpsc::Receiver<Bytes>,
    remaining: u64,
}

impl HashedFileBody {
    fn new(file: File, size: u64) -> Self {
        let (sender, chunks) = mpsc::channel(READ_AHEAD_CHUNKS);
        thread::spawn(move || read_and_hash(&file, size, &sender));
        Self {
            chunks,
            remaining: size,
        }
    }
}

/// Opens the file that holds a body, creating it on first use.
fn open_body_file(directory: &Path, bodies: &Bodies, seed: u64, size: u64) -> io::Result<File> {
    let path = directory.join(format!("{seed:016x}.{size}"));
    if !path.exists() {
        let (file, mut offset) = (File::create(&path)?, 0);
        while offset < size {
            let chunk = bodies.chunk(seed, offset, size - offset);
            file.write_all_at(&chunk, offset)?;
            offset += chunk.len() as u64;
        }
    }
    File::open(path)
}

/// Reads, hashes and sends each chunk. Stops early if the file is too short or the receiver is
/// dropped, which truncates the response.
fn read_and_hash(file: &File, size: u64, sender: &mpsc::Sender<Bytes>) {
    let mut sent: VecDeque<Bytes> = VecDeque::new();
    let mut offset = 0;
    while offset < size {
        // Reuse buffers that the socket has released.
        let recycled = sent.pop_front_if(|oldest| oldest.is_unique());
        let recycled = recycled.and_then(|recycled| recycled.try_into_mut().ok());
        let mut chunk = recycled.unwrap_or_else(|| BytesMut::zeroed(CHUNK_LEN));
        if file.read_exact_at(&mut chunk, offset).is_err() {
            return;
        }
        std::hint::black_box(blake3::hash(&chunk));
        let chunk = chunk.freeze();
        sent.push_back(chunk.clone());
        if sender.blocking_send(chunk).is_err() {
            return;
        }
        offset += CHUNK_LEN as u64;
    }
}

impl Body for HashedFileBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let chunk = ready!(self.chunks.poll_recv(context));
        self.remaining -= chunk.as_ref().map_or(0, |chunk| chunk.len() as u64);
        Poll::Ready(chunk.map(|chunk| Ok(Frame::data(chunk))))
    }

    fn is_end_stream(&self) -> bool {
        self.remaining == 0
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.remaining)
    }
}

/// Configures the responses to GET requests.
#[derive(Clone)]
pub struct BaselineConfig {
    /// Body size in bytes.
    pub size: u64,
    /// Directory of files to read and hash for each GET, in which case `size` must be a multiple of
    /// 1 MiB. If `None`, bodies come from memory and are not hashed.
    pub directory: Option<PathBuf>,
}

/// Serves requests until the process exits. PUT bodies are read and discarded.
///
/// # Errors
///
/// Fails if binding the address or accepting a connection fails.
pub async fn serve(address: SocketAddr, config: BaselineConfig) -> io::Result<()> {
    let listener = TcpListener::bind(address).await?;
    let bodies = Bodies::new();
    loop {
        let (stream, _) = listener.accept().await?;
        stream.set_nodelay(true)?;
        let (bodies, config) = (bodies.clone(), config.clone());
        let service = service_fn(move |request| handle(request, bodies.clone(), config.clone()));
        tokio::spawn(async move {
            // Client disconnects are expected.
            let _result = http1::Builder::new()
                .serve_connection(TokioIo::new(stream), service)
                .await;
        });
    }
}

async fn handle(
    request: Request<Incoming>,
    bodies: Bodies,
    config: BaselineConfig,
) -> Result<Response<Either<MemoryBody, HashedFileBody>>, hyper::Error> {
    let is_get = request.method() == Method::GET;
    let seed = bodies.seed(request.uri().path());
    let mut body = request.into_body();
    while let Some(frame) = body.frame().await {
        frame?;
    }
    let size = if is_get { config.size } else { 0 };
    let directory = config.directory.as_deref().filter(|_| is_get);
    let file = directory.map(|directory| open_body_file(directory, &bodies, seed, size));
    Ok(Response::new(match file.and_then(Result::ok) {
        Some(file) => Either::Right(HashedFileBody::new(file, size)),
        None => Either::Left(MemoryBody {
            bodies,
            seed,
            sent: 0,
            size,
        }),
    }))
}
