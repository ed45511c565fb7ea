//! A request's body: decoded, verified and counted as it streams into the store.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use admission::{BucketRequest, Connection, SlowClientDetector};
use auth::{ChunkSigner, PayloadHash, VerifiedSignature};
use bytes::Bytes;
use http::HeaderMap;
use http_body::{Body as _, Frame};
use http_body_util::BodyExt;
use iam::{IncomingBody, map_auth_error};
use s3_types::{
    BodyChecksum, BodyHeaders, Checksum, ChecksumAlgorithm, Checksummer, ChunkEvent,
    ChunkedDecoder, ErrorCode, FormFile, Framing, ObjectChecksum, S3Error, Trailers,
};
use sha2::{Digest, Sha256};
use store::{INLINE_MAX, ObjectMetadata};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};

use crate::metadata::to_stored_checksum;

/// Maximum size of an XML or JSON body. Enough for `DeleteObjects` with 1,000 keys of 1 KiB.
const DOCUMENT_MAX: usize = 4 << 20;

/// The longest time that a whole document, or the fields of a form, may take to arrive.
const DOCUMENT_TIMEOUT: Duration = Duration::from_secs(60);

/// Memory charged per byte of a document: for itself, its parsed form and an escaped echo.
const DOCUMENT_MEMORY_FACTOR: usize = 8;

/// Maximum number of form bytes scanned for the delimiter at a time.
const FILE_PIECE_MAX: usize = 64 << 10;

/// Bytes that must arrive to reset the idle timeout, so that a trickle cannot keep a request open
/// indefinitely.
const PROGRESS_BYTES_MIN: usize = 16 * 1024;

/// How often to check whether an idle client is blocking other requests.
const CONTENTION_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Completion flag and limits of a request's body, shared by its reader and the handler.
#[derive(Clone)]
pub(crate) struct BodyState {
    complete: Arc<AtomicBool>,
    idle_timeout: Duration,
    pub(crate) admission: Arc<Connection>,
    pub(crate) tracker: Option<BucketRequest>,
}

impl BodyState {
    pub(crate) fn new(
        incoming: &IncomingBody,
        idle_timeout: Duration,
        admission: &Arc<Connection>,
        tracker: Option<BucketRequest>,
    ) -> Self {
        Self {
            complete: Arc::new(AtomicBool::new(incoming.is_end_stream())),
            idle_timeout,
            admission: Arc::clone(admission),
            tracker,
        }
    }

    /// Counts received bytes, and waits until the bandwidth limits allow them. Returns the delay.
    pub(crate) async fn transfer(&self, bytes: usize) -> Duration {
        let Some(traffic) = self
            .admission
            .traffic()
            .filter(|traffic| !traffic.try_transfer(bytes))
        else {
            return Duration::ZERO;
        };
        let started = Instant::now();
        Box::pin(traffic.transfer(bytes)).await;
        started.elapsed()
    }

    /// Returns the flag behind [`Self::is_complete`].
    pub(crate) fn complete_flag(&self) -> &AtomicBool {
        &self.complete
    }

    /// Returns whether the entire body has been read.
    pub(crate) fn is_complete(&self) -> bool {
        self.complete.load(Ordering::Relaxed)
    }
}

type FrameResult = Result<Frame<Bytes>, hyper::Error>;

/// Decoding and verification state, by the body's framing.
enum BodyDecoder {
    /// No framing. Holds the expected SHA-256 and its hasher, if one was declared.
    Plain { sha256: Option<([u8; 32], Sha256)> },
    /// The file of a POST form, with input that is already buffered.
    File {
        file: Box<FormFile>,
        buffered: Bytes,
    },
    /// An entry of an archive that has already been received and verified.
    Entry(mpsc::Receiver<Bytes>),
    /// `aws-chunked`, optionally with chunk signatures.
    Chunked {
        decoder: Box<ChunkedDecoder>,
        input: Bytes,
        chunk: Option<Box<SignedChunk>>,
    },
}

/// Verification state of the current signed chunk.
struct SignedChunk {
    signer: ChunkSigner,
    sha256: Sha256,
    signature: [u8; 32],
}

/// Where the checksum of a body comes from. No bytes are hashed twice with one algorithm.
enum ChecksumSource {
    Computed(Box<Checksummer>),
    /// The CRC of the stored bytes, which the store has not reported yet.
    Store,
    /// The CRC that the store reported, or the payload hash, which is verified when the body ends.
    Known(Checksum),
}

impl ChecksumSource {
    fn new(algorithm: ChecksumAlgorithm, payload: PayloadHash) -> Self {
        if let (ChecksumAlgorithm::Sha256, PayloadHash::Sha256(sum)) = (algorithm, payload)
            && let Some(checksum) = Checksum::from_bytes(algorithm, &sum)
        {
            return Self::Known(checksum);
        }
        Self::computed(algorithm)
    }

    fn computed(algorithm: ChecksumAlgorithm) -> Self {
        Self::Computed(Box::new(Checksummer::new(algorithm)))
    }

    fn finish(self) -> Result<Checksum, S3Error> {
        match self {
            Self::Computed(checksummer) => Ok(checksummer.finish()),
            Self::Store => Err(ErrorCode::InternalError.into()),
            Self::Known(checksum) => Ok(checksum),
        }
    }
}

/// How a body is authenticated: its payload hash, and the verifier for signed chunks.
pub(crate) struct PayloadAuth {
    payload: PayloadHash,
    signer: Option<ChunkSigner>,
}

impl PayloadAuth {
    /// No payload authentication, for POST forms.
    pub(crate) const NONE: Self = Self {
        payload: PayloadHash::Absent,
        signer: None,
    };

    /// Takes the payload settings from a verified signature. Anonymous requests can also use
    /// `aws-chunked` and payload hashes, so theirs are read from the headers.
    pub(crate) fn new(
        verified: Option<&mut VerifiedSignature>,
        headers: &HeaderMap,
    ) -> Result<Self, S3Error> {
        let payload = match &verified {
            Some(verified) => verified.payload(),
            None => PayloadHash::for_anonymous(headers).map_err(|error| map_auth_error(&error))?,
        };
        let signer = verified.and_then(VerifiedSignature::take_chunk_signer);
        Ok(Self { payload, signer })
    }
}

/// The decoded body of one request.
pub(crate) struct RequestBody {
    incoming: IncomingBody,
    body_state: BodyState,
    /// The idle deadline, which is reset once `bytes_until_reset` more bytes have arrived.
    deadline: Instant,
    bytes_until_reset: usize,
    /// The deadline for an entire document, regardless of progress.
    document_deadline: Instant,
    slow_client: SlowClientDetector,
    decoder: BodyDecoder,
    md5: Option<[u8; 16]>,
    declared: Option<BodyChecksum>,
    checksum: Option<ChecksumSource>,
    trailers: Trailers,
    /// The new version's metadata, passed to the store once the body is verified.
    pub(crate) metadata: ObjectMetadata,
    size: u64,
    is_size_declared: bool,
    expects_continue: bool,
}

impl RequestBody {
    /// Wraps the body of a request whose headers have been authenticated.
    pub(crate) fn new(
        incoming: IncomingBody,
        headers: &BodyHeaders,
        PayloadAuth { payload, signer }: PayloadAuth,
        body_state: BodyState,
        metadata: ObjectMetadata,
    ) -> Result<Self, S3Error> {
        let missing = || S3Error::from(ErrorCode::MissingContentLength);
        // A request with neither a length nor a body has size 0.
        let zero_if_empty = || incoming.is_end_stream().then_some(0);
        let framing = match payload {
            PayloadHash::StreamingSigned => Some(Framing::Signed),
            PayloadHash::StreamingSignedTrailer => Some(Framing::SignedTrailer),
            PayloadHash::StreamingUnsignedTrailer => Some(Framing::UnsignedTrailer),
            _ => None,
        };
        let declared = headers.checksum;
        let (body_decoder, size) = match framing {
            None => {
                let sha256 = match payload {
                    PayloadHash::Sha256(sum) => Some((sum, Sha256::new())),
                    _ => None,
                };
                (
                    BodyDecoder::Plain { sha256 },
                    headers
                        .content_length
                        .or_else(zero_if_empty)
                        .ok_or_else(missing)?,
                )
            }
            Some(framing) => {
                let size = headers.decoded_length.ok_or_else(missing)?;
                let trailer = match declared {
                    Some(BodyChecksum::Trailer(algorithm)) => Some(algorithm),
                    _ => None,
                };
                let chunk = signer.map(|signer| {
                    Box::new(SignedChunk {
                        signer,
                        sha256: Sha256::new(),
                        signature: [0; 32],
                    })
                });
                let decoder = Box::new(ChunkedDecoder::new(framing, size, trailer));
                (
                    BodyDecoder::Chunked {
                        decoder,
                        input: Bytes::new(),
                        chunk,
                    },
                    size,
                )
            }
        };
        Ok(Self {
            incoming,
            deadline: Instant::now() + body_state.idle_timeout,
            bytes_until_reset: PROGRESS_BYTES_MIN,
            document_deadline: Instant::now() + body_state.idle_timeout.min(DOCUMENT_TIMEOUT),
            slow_client: SlowClientDetector::default(),
            body_state,
            decoder: body_decoder,
            md5: headers.md5,
            checksum: declared.map(|checksum| ChecksumSource::new(checksum.algorithm(), payload)),
            declared,
            trailers: Trailers::default(),
            metadata,
            size,
            is_size_declared: framing.is_some() || headers.content_length.is_some(),
            expects_continue: headers.expects_continue,
        })
    }

    /// Creates the body of an archive's entry, whose `size` bytes arrive through `data`.
    pub(crate) fn for_archive_entry(
        size: u64,
        data: mpsc::Receiver<Bytes>,
        body_state: BodyState,
    ) -> Result<Self, S3Error> {
        let headers = BodyHeaders {
            content_length: Some(size),
            ..BodyHeaders::default()
        };
        let incoming = IncomingBody::default();
        let metadata = ObjectMetadata::default();
        let body = Self::new(incoming, &headers, PayloadAuth::NONE, body_state, metadata)?;
        Ok(Self {
            decoder: BodyDecoder::Entry(data),
            ..body
        })
    }

    /// Continues as the file of a form, with the digests that the form's fields declare.
    pub(crate) fn switch_to_form_file(
        &mut self,
        file: FormFile,
        buffered: Bytes,
        fields: &BodyHeaders,
    ) {
        self.size = file.size();
        self.md5 = fields.md5;
        self.declared = fields.checksum;
        self.checksum = self
            .declared
            .map(|checksum| ChecksumSource::computed(checksum.algorithm()));
        let file = Box::new(file);
        self.decoder = BodyDecoder::File { file, buffered };
    }

    /// Computes and stores a checksum with `algorithm`, unless the client declared one.
    pub(crate) fn ensure_checksum(&mut self, algorithm: ChecksumAlgorithm) {
        self.checksum
            .get_or_insert_with(|| ChecksumSource::computed(algorithm));
    }

    /// Takes a CRC64NVME checksum from the store. Call this only for a body that is not encrypted.
    pub(crate) fn use_stored_crc(&mut self) {
        if let Some(ChecksumSource::Computed(checksummer)) = &self.checksum
            && checksummer.algorithm() == ChecksumAlgorithm::Crc64Nvme
        {
            self.checksum = Some(ChecksumSource::Store);
        }
    }

    /// Returns the decoded size in bytes.
    pub(crate) fn size(&self) -> u64 {
        self.size
    }

    /// Fails with `MissingContentLength` if no size was declared. HTTP treats such a body as empty,
    /// so the write would replace the object with an empty one.
    pub(crate) fn require_declared_size(&self) -> Result<(), S3Error> {
        if self.is_size_declared {
            Ok(())
        } else {
            Err(ErrorCode::MissingContentLength.into())
        }
    }

    /// Returns whether the client sent `Content-MD5`.
    pub(crate) fn has_md5(&self) -> bool {
        self.md5.is_some()
    }

    /// Returns whether preconditions are worth checking before the body is read: the client is
    /// waiting for `100 Continue`, or the body is large.
    ///
    /// Otherwise the data is already in flight, and rejecting it unread would close the connection.
    pub(crate) fn should_reject_early(&self) -> bool {
        self.expects_continue || self.size > INLINE_MAX
    }

    /// Returns the next piece of a document, or of the fields of a form.
    ///
    /// # Errors
    ///
    /// `RequestTimeout` once the deadline for the whole document has passed.
    pub(crate) async fn next_document_piece(&mut self) -> Result<Option<Bytes>, S3Error> {
        let piece = timeout_at(self.document_deadline, store::Body::next(self)).await;
        piece.map_err(|_| ErrorCode::RequestTimeout)?
    }

    /// Reads and verifies an entire XML or JSON body.
    pub(crate) async fn read_document(mut self) -> Result<Bytes, S3Error> {
        let len_max =
            usize::try_from(self.size).map_or(DOCUMENT_MAX, |size| size.min(DOCUMENT_MAX));
        self.body_state
            .admission
            .reserve_memory(len_max * DOCUMENT_MEMORY_FACTOR)
            .await?;
        let mut document = Vec::new();
        while let Some(piece) = self.next_document_piece().await? {
            if document.len() + piece.len() > DOCUMENT_MAX {
                return Err(S3Error::too_large(
                    ErrorCode::EntityTooLarge,
                    DOCUMENT_MAX as u64,
                ));
            }
            document.extend_from_slice(&piece);
        }
        if self.md5.is_some_and(|md5| store::md5_of(&document) != md5) {
            return Err(ErrorCode::BadDigest.into());
        }
        self.verify_checksum()?;
        Ok(document.into())
    }

    /// Returns the next HTTP frame, or `RequestTimeout` if the client is too slow.
    async fn next_frame(&mut self) -> Result<Option<FrameResult>, S3Error> {
        let started = Instant::now();
        loop {
            self.body_state.admission.check_not_revoked()?;
            let next_check = self
                .deadline
                .min(Instant::now() + CONTENTION_CHECK_INTERVAL);
            let frame = timeout_at(next_check, self.incoming.frame()).await;
            let waited = started.elapsed();
            if let Ok(frame) = frame {
                let data = frame
                    .as_ref()
                    .and_then(|frame| frame.as_ref().ok()?.data_ref());
                let len = data.map_or(0, Bytes::len);
                self.slow_client.record(len, waited);
                if let Some(tracker) = &self.body_state.tracker {
                    tracker.record_received(len);
                }
                self.deadline += self.body_state.transfer(len).await;
                return Ok(frame);
            }
            let should_evict =
                self.slow_client.is_slow(waited) && self.body_state.admission.is_contended();
            if should_evict || Instant::now() >= self.deadline {
                return Err(ErrorCode::RequestTimeout.into());
            }
        }
    }

    async fn receive(&mut self) -> Result<Option<Bytes>, S3Error> {
        loop {
            match self.next_frame().await? {
                None => {
                    self.body_state.complete.store(true, Ordering::Relaxed);
                    return Ok(None);
                }
                Some(Ok(frame)) => match frame.into_data() {
                    Ok(bytes) if bytes.is_empty() => {}
                    Ok(bytes) => {
                        self.record_progress(bytes.len());
                        return Ok(Some(bytes));
                    }
                    Err(_) => {}
                },
                Some(Err(_)) => return Err(ErrorCode::IncompleteBody.into()),
            }
        }
    }

    /// Counts received bytes, and resets the idle deadline after enough of them.
    fn record_progress(&mut self, bytes: usize) {
        self.bytes_until_reset = self.bytes_until_reset.saturating_sub(bytes);
        if self.bytes_until_reset == 0 {
            self.bytes_until_reset = PROGRESS_BYTES_MIN;
            self.deadline = Instant::now() + self.body_state.idle_timeout;
        }
    }

    async fn next_piece(&mut self) -> Result<Option<Bytes>, S3Error> {
        if let BodyDecoder::Entry(data) = &mut self.decoder {
            return Ok(data.recv().await);
        }
        loop {
            if let BodyDecoder::Plain { sha256 } = &mut self.decoder {
                let hash = sha256.take();
                let piece = self.receive().await?;
                let hash = match (hash, &piece) {
                    (Some((sum, mut hasher)), Some(piece)) => {
                        hasher.update(piece);
                        Some((sum, hasher))
                    }
                    (Some((sum, hasher)), None) => {
                        check_sha256(&sum, hasher)?;
                        None
                    }
                    (None, _) => None,
                };
                self.decoder = BodyDecoder::Plain { sha256: hash };
                return Ok(piece);
            }
            if let BodyDecoder::File { file, buffered } = &mut self.decoder
                && !buffered.is_empty()
            {
                match file.take(buffered.split_to(buffered.len().min(FILE_PIECE_MAX)))? {
                    piece if piece.is_empty() => continue,
                    piece => return Ok(Some(piece)),
                }
            }
            if let Some(event) = self.decode()? {
                if let Some(bytes) = self.handle_chunk_event(event)? {
                    return Ok(Some(bytes));
                }
                continue;
            }
            match self.receive().await? {
                Some(bytes) => {
                    if let BodyDecoder::Chunked { input, .. }
                    | BodyDecoder::File {
                        buffered: input, ..
                    } = &mut self.decoder
                    {
                        *input = bytes;
                    }
                }
                None => {
                    match &self.decoder {
                        BodyDecoder::Chunked { decoder, .. } => decoder.finish()?,
                        BodyDecoder::File { file, .. } => file.finish()?,
                        BodyDecoder::Plain { .. } | BodyDecoder::Entry(_) => {}
                    }
                    return Ok(None);
                }
            }
        }
    }

    fn decode(&mut self) -> Result<Option<ChunkEvent>, S3Error> {
        match &mut self.decoder {
            BodyDecoder::Chunked { decoder, input, .. } => decoder.next(input),
            BodyDecoder::Plain { .. } | BodyDecoder::File { .. } | BodyDecoder::Entry(_) => {
                Ok(None)
            }
        }
    }

    /// Processes a decoder event, and returns its data, if any.
    ///
    /// Data is passed on before its signature is verified. That is safe because nothing is
    /// committed until the body ends.
    fn handle_chunk_event(&mut self, event: ChunkEvent) -> Result<Option<Bytes>, S3Error> {
        let BodyDecoder::Chunked { chunk, .. } = &mut self.decoder else {
            return Ok(None);
        };
        match event {
            ChunkEvent::Begin { signature, .. } => {
                if let Some(chunk) = chunk {
                    chunk.signature = signature.ok_or(ErrorCode::SignatureDoesNotMatch)?;
                }
            }
            ChunkEvent::Data(bytes) => {
                if let Some(chunk) = chunk {
                    chunk.sha256.update(&bytes);
                }
                return Ok(Some(bytes));
            }
            ChunkEvent::End => {
                if let Some(chunk) = chunk {
                    let sum = chunk.sha256.finalize_reset().into();
                    let checked = chunk.signer.verify_chunk(&sum, &chunk.signature);
                    checked.map_err(|error| map_auth_error(&error))?;
                }
            }
            ChunkEvent::Trailers(trailers) => {
                if let (Some(chunk), Some(signature)) = (chunk, trailers.signature) {
                    let sum = Sha256::digest(trailers.canonical.as_bytes()).into();
                    let checked = chunk.signer.verify_trailer(&sum, &signature);
                    checked.map_err(|error| map_auth_error(&error))?;
                }
                self.trailers = trailers;
            }
        }
        Ok(None)
    }

    fn verify_checksum(&mut self) -> Result<Option<Checksum>, S3Error> {
        let computed = self
            .checksum
            .take()
            .map(ChecksumSource::finish)
            .transpose()?;
        if let (Some(declared), Some(computed)) = (self.declared, computed) {
            declared.check(computed, &self.trailers.fields)?;
        }
        Ok(computed)
    }
}

fn check_sha256(declared: &[u8; 32], hasher: Sha256) -> Result<(), S3Error> {
    let computed: [u8; 32] = hasher.finalize().into();
    if computed == *declared {
        Ok(())
    } else {
        Err(ErrorCode::XAmzContentSHA256Mismatch.into())
    }
}

impl store::Body for RequestBody {
    type Error = S3Error;

    async fn next(&mut self) -> Result<Option<Bytes>, S3Error> {
        let piece = self.next_piece().await?;
        if let (Some(piece), Some(ChecksumSource::Computed(checksummer))) =
            (&piece, &mut self.checksum)
        {
            checksummer.update(piece);
        }
        Ok(piece)
    }

    fn set_stored_crc(&mut self, crc: u64) {
        if let Some(source @ ChecksumSource::Store) = &mut self.checksum
            && let Some(crc) =
                Checksum::from_bytes(ChecksumAlgorithm::Crc64Nvme, &crc.to_be_bytes())
        {
            *source = ChecksumSource::Known(crc);
        }
    }

    fn finish(&mut self, md5: [u8; 16]) -> Result<ObjectMetadata, S3Error> {
        if self.md5.is_some_and(|declared| declared != md5) {
            return Err(ErrorCode::BadDigest.into());
        }
        let computed = self.verify_checksum()?;
        let mut metadata = std::mem::take(&mut self.metadata);
        metadata
            .checksums
            .extend(computed.map(|sum| to_stored_checksum(&ObjectChecksum::full_object(sum))));
        Ok(metadata)
    }
}
