//! Reads the entries of an untrusted, optionally compressed tar archive, within fixed limits.

use std::cell::Cell;
use std::io::{self, Read};

use bytes::Bytes;
use bzip2::bufread::BzDecoder;
use flate2::bufread::MultiGzDecoder;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderName, HeaderValue};
use lz4_flex::frame::FrameDecoder;
use s3_types::{ErrorCode, ObjectHeaders, S3Error, SnowballOptions};
use tar::EntryType;
use tokio::sync::mpsc;
use types::ObjectKey;

/// Maximum number of entries.
const ENTRIES_MAX: usize = 100_000;
/// Maximum size of the uncompressed archive, in bytes.
const EXPANDED_MAX: u64 = 5 << 30;
/// An archive may expand to this many times its size, or to [`EXPANDED_MIN`] if that is more.
const EXPANSION_FACTOR_MAX: u64 = 200;
const EXPANDED_MIN: u64 = 64 << 20;
/// An archive may have this many LZ4 frames or bzip2 streams, plus one per [`BYTES_PER_FRAME_MIN`].
const FRAMES_MIN: usize = 1024;
const BYTES_PER_FRAME_MIN: usize = 16 << 10;
/// Maximum size of the headers of one entry, which the tar library buffers entirely.
const HEADERS_LEN_MAX: u64 = 64 << 10;
/// Limits the memory of the Zstandard decoder to 16 MiB.
const ZSTD_WINDOW_LOG_MAX: u32 = 24;
/// Size of the pieces in which an entry's data is passed on.
const PIECE_LEN: u64 = 128 << 10;

/// A file or directory of an archive.
pub(crate) struct TarEntry {
    /// Its key and stored headers, or why it cannot become an object.
    pub(super) object: Result<(ObjectKey, ObjectHeaders), S3Error>,
    pub(super) size: u64,
    /// Its data. Reading blocks until this is consumed or dropped.
    pub(super) data: mpsc::Receiver<Bytes>,
}

/// Fails once the archive or the current part of it exceeds its limit.
struct LimitedReader<'a> {
    inner: Box<dyn Read + 'a>,
    total_left: u64,
    part_left: &'a Cell<u64>,
}

impl Read for LimitedReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.inner.read(buffer)?;
        let subtract = |left: u64| {
            left.checked_sub(read as u64)
                .ok_or(io::ErrorKind::FileTooLarge)
        };
        self.total_left = subtract(self.total_left)?;
        self.part_left.set(subtract(self.part_left.get())?);
        Ok(read)
    }
}

/// How many more LZ4 frames or bzip2 streams an archive may have. Each makes its decoder clear
/// megabytes of memory, even if it is empty.
struct FramesLeft(usize);

impl FramesLeft {
    fn for_archive(archive: &[u8]) -> Self {
        Self(FRAMES_MIN + archive.len() / BYTES_PER_FRAME_MIN)
    }

    fn count_one(&mut self) -> io::Result<()> {
        self.0 = self.0.checked_sub(1).ok_or(io::ErrorKind::FileTooLarge)?;
        Ok(())
    }
}

/// Decodes concatenated LZ4 frames. The library reports the end of each as the end of the input.
struct Lz4Frames<'a>(FrameDecoder<&'a [u8]>, FramesLeft);

impl Read for Lz4Frames<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            let left = self.0.get_ref().len();
            let read = self.0.read(buffer)?;
            if read > 0 || self.0.get_ref().len() == left {
                return Ok(read);
            }
            self.1.count_one()?;
        }
    }
}

/// Decodes concatenated bzip2 streams.
struct Bzip2Streams<'a>(BzDecoder<&'a [u8]>, FramesLeft);

impl Read for Bzip2Streams<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            let read = self.0.read(buffer)?;
            let rest = *self.0.get_ref();
            if read > 0 || rest.is_empty() || buffer.is_empty() {
                return Ok(read);
            }
            self.1.count_one()?;
            self.0 = BzDecoder::new(rest);
        }
    }
}

/// Passes each file and directory to `accept`, until that returns `false`. This blocks.
///
/// # Errors
///
/// `BadRequest` for a corrupt archive, `EntityTooLarge` if it exceeds a limit, or `NotImplemented`
/// for a sparse file.
pub(crate) fn read_entries(
    archive: &[u8],
    options: &SnowballOptions,
    mut accept: impl FnMut(TarEntry) -> bool,
) -> Result<(), S3Error> {
    let part_left = Cell::new(HEADERS_LEN_MAX);
    let mut archive = tar::Archive::new(LimitedReader {
        inner: decompress(archive)?,
        total_left: (archive.len() as u64 * EXPANSION_FACTOR_MAX).clamp(EXPANDED_MIN, EXPANDED_MAX),
        part_left: &part_left,
    });
    for (index, entry) in archive.entries().map_err(map_read_error)?.enumerate() {
        let mut entry = entry.map_err(map_read_error)?;
        let size = entry.size();
        let kind = entry.header().entry_type();
        // The holes of a sparse file would not count toward the limits.
        if kind == EntryType::GNUSparse {
            return Err(S3Error::not_implemented("Extracting a sparse file"));
        }
        if index == ENTRIES_MAX {
            return Err(too_large());
        }
        let (sender, data) = mpsc::channel(2);
        let is_wanted =
            kind.is_file() || kind.is_contiguous() || kind.is_dir() && !options.ignore_dirs;
        let key = is_wanted.then(|| entry_key(&entry.path_bytes(), kind, &options.prefix));
        match key.and_then(Result::transpose) {
            Some(key) => {
                let object = key
                    .and_then(|key| stored_headers(&mut entry, &key).map(|headers| (key, headers)));
                if !accept(TarEntry { object, size, data }) {
                    return Ok(());
                }
            }
            None => drop(data),
        }
        part_left.set(size);
        send_data(&mut entry, size, &sender).map_err(map_read_error)?;
        part_left.set(HEADERS_LEN_MAX);
    }
    // The checksum of a compressed stream follows the end of the tar data.
    part_left.set(u64::MAX);
    io::copy(&mut archive.into_inner(), &mut io::sink()).map_err(map_read_error)?;
    Ok(())
}

/// Reads exactly `size` bytes, even if nothing receives them.
fn send_data(entry: &mut impl Read, mut size: u64, sender: &mpsc::Sender<Bytes>) -> io::Result<()> {
    while size > 0 {
        let len = size.min(PIECE_LEN);
        let mut piece = vec![0; len as usize];
        entry.read_exact(&mut piece)?;
        let _ = sender.blocking_send(piece.into());
        size -= len;
    }
    Ok(())
}

fn decompress(archive: &[u8]) -> Result<Box<dyn Read + '_>, S3Error> {
    let frames = FramesLeft::for_archive(archive);
    Ok(match archive {
        // An uncompressed archive starts with a file name, which may look like any magic number.
        _ if archive.get(257..262) == Some(b"ustar") => Box::new(archive),
        [0x1f, 0x8b, ..] => Box::new(MultiGzDecoder::new(archive)),
        [0x28, 0xb5, 0x2f, 0xfd, ..] => {
            let mut decoder = zstd::Decoder::with_buffer(archive).map_err(map_read_error)?;
            decoder
                .window_log_max(ZSTD_WINDOW_LOG_MAX)
                .map_err(map_read_error)?;
            Box::new(decoder)
        }
        _ if archive.starts_with(support::S2_MAGIC) => Box::new(support::S2Reader::new(archive)),
        [b'B', b'Z', b'h', ..] => Box::new(Bzip2Streams(BzDecoder::new(archive), frames)),
        [0x04, 0x22, 0x4d, 0x18, ..] => Box::new(Lz4Frames(FrameDecoder::new(archive), frames)),
        _ => Box::new(archive),
    })
}

/// Returns the key of an entry below `prefix`, or `None` for the archive's root directory.
fn entry_key(path: &[u8], kind: EntryType, prefix: &str) -> Result<Option<ObjectKey>, S3Error> {
    let invalid = |reason: &str| {
        let message = format!("The archive has an entry with an invalid name: {reason}.");
        S3Error::new(ErrorCode::InvalidArgument, message)
            .with_detail("Key", String::from_utf8_lossy(path))
    };
    let path = str::from_utf8(path).map_err(|_| invalid("it is not UTF-8"))?;
    let is_name = |segment: &&str| !matches!(*segment, "" | ".");
    if !path.split('/').any(|segment| is_name(&segment)) {
        return Ok(None);
    }
    let segments: Vec<&str> = prefix
        .split('/')
        .chain(path.split('/'))
        .filter(is_name)
        .collect();
    if segments.contains(&"..") {
        return Err(invalid("it contains `..`"));
    }
    let suffix = if kind.is_dir() { "/" } else { "" };
    let key = ObjectKey::parse(&(segments.join("/") + suffix));
    key.map(Some).map_err(|error| invalid(&error.to_string()))
}

/// Returns the headers that MinIO's SDKs put in an entry's PAX records. The content type defaults
/// to that of the key's extension.
fn stored_headers(
    entry: &mut tar::Entry<'_, impl Read>,
    key: &ObjectKey,
) -> Result<ObjectHeaders, S3Error> {
    let mut headers = HeaderMap::new();
    for record in entry
        .pax_extensions()
        .map_err(map_read_error)?
        .into_iter()
        .flatten()
    {
        let record = record.map_err(map_read_error)?;
        if record.key_bytes() == b"minio.versionId" {
            return Err(S3Error::not_implemented(
                "Setting the version ID of an entry",
            ));
        }
        let Some(name) = record.key_bytes().strip_prefix(b"minio.metadata.") else {
            continue;
        };
        let header = HeaderName::from_bytes(name)
            .ok()
            .zip(HeaderValue::from_bytes(record.value_bytes()).ok());
        let (name, value) = header.ok_or_else(|| {
            S3Error::new(
                ErrorCode::InvalidArgument,
                "The archive has an entry with invalid metadata.",
            )
        })?;
        // Policies are evaluated with the tags, storage class and encryption of the request.
        if name.as_str().starts_with("x-amz-") && !name.as_str().starts_with("x-amz-meta-") {
            return Err(S3Error::not_implemented(&format!(
                "Setting {name} for an entry"
            )));
        }
        headers.append(name, value);
    }
    if let Some(guessed) = mime_guess::from_path(key.as_str()).first_raw() {
        headers
            .entry(CONTENT_TYPE)
            .or_insert(HeaderValue::from_static(guessed));
    }
    ObjectHeaders::from_headers(&headers)
}

fn too_large() -> S3Error {
    let message = "The archive has too many entries or expands too much. Split it, or upload its \
                   files separately.";
    S3Error::new(ErrorCode::EntityTooLarge, message)
}

fn map_read_error(error: io::Error) -> S3Error {
    match error.kind() {
        io::ErrorKind::FileTooLarge => too_large(),
        _ => S3Error::new(
            ErrorCode::BadRequest,
            format!("The body is not a valid tar archive: {error}"),
        ),
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use lz4_flex::frame::FrameEncoder;

    use super::*;

    #[test]
    fn rejects_a_flood_of_empty_frames() {
        let bzip2 = b"BZh1\x17\x72\x45\x38\x50\x90\0\0\0\0".to_vec();
        for frame in [bzip2, FrameEncoder::new(Vec::new()).finish().unwrap()] {
            let decode = |count| {
                let archive = frame.repeat(count);
                let result = decompress(&archive).unwrap().read_to_end(&mut Vec::new());
                result.map_err(|error| error.kind())
            };
            assert_eq!(decode(10), Ok(0));
            assert_eq!(decode(2 * FRAMES_MIN), Err(io::ErrorKind::FileTooLarge));
        }
    }

    #[test]
    fn decodes_every_frame_of_an_lz4_stream() {
        let encode = |data: &[u8]| {
            let mut encoder = FrameEncoder::new(Vec::new());
            encoder.write_all(data).unwrap();
            encoder.finish().unwrap()
        };
        let stream = [encode(b"first "), encode(b""), encode(b"second")].concat();
        let decoded = io::read_to_string(decompress(&stream).unwrap());
        assert_eq!(decoded.unwrap(), "first second");
    }
}
