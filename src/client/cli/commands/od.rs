//! `od`: measures the transfer of a single stream, with operands like those of `dd`.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::num::NonZeroUsize;
use std::path::Path;
use std::time::Instant;

use bytes::Bytes;
use clap::Args;
use futures_util::stream::{self, StreamExt};
use http::HeaderMap;
use indicatif::ProgressBar;
use serde_json::json;

use crate::buffers::BLOCK_LEN;
use crate::chunk_stream::{ChunkStream, DEFAULT_PART_LEN, PartSize, RemoteObject};
use crate::commands::find::parse_size;
use crate::copy::CopyOptions;
use crate::download::Download;
use crate::error::Error;
use crate::location::Location;
use crate::output::format_size;
use crate::save::Destination;
use crate::session::{Resource, Session};
use crate::upload::PartOptions;

/// Arguments of `od`.
#[derive(Args)]
pub(crate) struct OdArgs {
    /// if=SOURCE and of=TARGET, optionally with size=PART-SIZE, parts=COUNT and skip=COUNT.
    #[arg(value_name = "OPERAND", required = true)]
    operands: Vec<String>,
}

/// The parsed operands. A size or count of zero is unset.
#[derive(Default)]
struct Operands<'a> {
    source: &'a str,
    target: &'a str,
    part_len: u64,
    parts: u64,
    skip: u64,
}

/// The data to transfer.
struct Transfer {
    stream: ChunkStream,
    /// Zero for a download, which uses the parts of the object.
    part_len: u64,
    /// Zero for the download of a whole object.
    parts: u64,
}

impl OdArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        let operands = Operands::parse(&self.operands)?;
        let source = session.parse_location(operands.source);
        let target = session.parse_target(operands.target, false)?;
        if target.ends_with_slash() {
            return Err(Error::Usage(format!(
                "`{target}` is a folder: name a file or object"
            )));
        }
        let started = Instant::now();
        let transfer = match (session.stat(&source, None).await?, &target) {
            (Resource::Folder, _) => return Err(Error::Usage(format!("`{source}` is a folder"))),
            (Resource::File(path, entry), _) => operands.read_file(&path, entry.size)?,
            (Resource::Object(object), _) => operands.read_object(object, &target).await?,
        };
        let progress = ProgressBar::hidden();
        let stream = transfer.stream.with_progress(progress.clone());
        match &target {
            Location::Local(path) => Destination::new(path).save_stream(stream).await?,
            Location::Remote(remote) => {
                let mut upload =
                    CopyOptions::default().new_upload(session, remote, HeaderMap::new())?;
                upload.parts = PartOptions {
                    len: Some(transfer.part_len).filter(|len| *len > 0),
                    concurrency: Some(NonZeroUsize::MIN),
                };
                upload.run(stream).await?;
            }
        }
        let len = progress.position();
        let millis = started.elapsed().as_millis().max(1);
        let kind = |location: &Location| match location {
            Location::Local(_) => "FS",
            Location::Remote(_) => "S3",
        };
        let source_name = match &source {
            Location::Local(_) => session.url(&source)?,
            Location::Remote(remote) => remote.to_string(),
        };
        let record = json!({
            "type": format!("{}to{}", kind(&source), kind(&target)), "source": source_name, "target": operands.target,
            "partSize": transfer.part_len, "totalSize": len, "parts": transfer.parts, "skip": operands.skip, "elapsed": millis,
        });
        let parts = match transfer.parts {
            0 => "Full file".to_owned(),
            parts => format!("Parts: {parts}"),
        };
        let rate = u64::try_from(u128::from(len) * 1000 / millis).unwrap_or(u64::MAX);
        let len = format_spaced(len);
        let rate = format_spaced(rate);
        let line = format!("Transferred: {len}, {parts}, Time: {millis}ms, Speed: {rate}/s");
        session.output.print(record, line)
    }
}

impl<'a> Operands<'a> {
    fn parse(words: &'a [String]) -> Result<Self, Error> {
        let mut operands = Self::default();
        for word in words {
            let invalid = || {
                Error::Usage(format!(
                    "invalid operand `{word}`: expected if=PATH, of=PATH, size=SIZE, parts=COUNT \
                     or skip=COUNT"
                ))
            };
            match word.split_once('=').ok_or_else(invalid)? {
                ("if", path) => operands.source = path,
                ("of", path) => operands.target = path,
                ("size", size) => operands.part_len = parse_size(size).map_err(|_| invalid())?,
                ("parts", count) => operands.parts = count.parse().map_err(|_| invalid())?,
                ("skip", count) => operands.skip = count.parse().map_err(|_| invalid())?,
                _ => return Err(invalid()),
            }
        }
        if operands.source.is_empty() || operands.target.is_empty() {
            Err(Error::Usage("both if= and of= are required".to_owned()))
        } else {
            Ok(operands)
        }
    }

    /// Selects the parts of a file of `file_len` bytes. A device such as `/dev/zero` has no length,
    /// and is read for `size` times `parts` bytes.
    fn read_file(&self, path: &Path, file_len: u64) -> Result<Transfer, Error> {
        let part_len = match (self.part_len, self.parts) {
            // Parts are held in memory, so a large file is not sent as one.
            (0, 0) => file_len.clamp(1, DEFAULT_PART_LEN),
            (0, parts) => file_len.div_ceil(parts).max(1),
            (len, _) => len,
        };
        let start = part_len.saturating_mul(self.skip);
        let requested = part_len.saturating_mul(self.parts);
        let len = match (path.is_file(), self.parts) {
            (true, 0) => file_len.saturating_sub(start),
            (true, _) => file_len.saturating_sub(start).min(requested),
            (false, 1..) if self.part_len > 0 => requested,
            (false, _) => {
                let path = path.display();
                return Err(Error::Usage(format!(
                    "`{path}` has no size: add size= and parts="
                )));
            }
        };
        let open = || -> io::Result<File> {
            let mut file = File::open(path)?;
            if start > 0 {
                file.seek(SeekFrom::Start(start))?;
            }
            Ok(file)
        };
        let file = open().map_err(Error::file(path))?.take(len);
        Ok(Transfer {
            stream: ChunkStream::from_reader(path, file, BLOCK_LEN),
            part_len,
            parts: len.div_ceil(part_len).max(1),
        })
    }

    /// Selects a whole object, or its parts after `skip` and up to number `parts`.
    async fn read_object(
        &self,
        object: RemoteObject,
        target: &Location,
    ) -> Result<Transfer, Error> {
        if self.part_len > 0 || self.skip > 0 && self.parts <= self.skip {
            return Err(Error::Usage(
                "an object is read in the parts that it was uploaded in: omit size=, and give \
                 parts= a higher number than skip="
                    .to_owned(),
            ));
        }
        if self.parts == 0 {
            let len = object.entry.size;
            let is_upload = matches!(target, Location::Remote(_));
            return Ok(Transfer {
                part_len: if is_upload {
                    len.min(DEFAULT_PART_LEN)
                } else {
                    0
                },
                parts: if is_upload {
                    len.div_ceil(DEFAULT_PART_LEN).max(1)
                } else {
                    0
                },
                stream: object.download(None).await?,
            });
        }
        let name = object.remote.to_string();
        let chunks = stream::iter(self.skip + 1..=self.parts).then(move |number| {
            let object = object.clone();
            async move {
                let number = number.try_into().unwrap_or(u32::MAX);
                let mut part = Download::start_part(object, number).await?.into_stream();
                let mut bytes = Vec::new();
                while let Some(chunk) = part.next().await? {
                    bytes.extend_from_slice(&chunk);
                }
                Ok(Bytes::from(bytes))
            }
        });
        Ok(Transfer {
            stream: ChunkStream::new(name, chunks.boxed(), PartSize::Chunk, None),
            part_len: 0,
            parts: self.parts,
        })
    }
}

/// Formats a size with a space before the unit, as `mc od` does.
fn format_spaced(bytes: u64) -> String {
    let mut text = format_size(bytes);
    text.insert(text.find(char::is_alphabetic).unwrap_or(0), ' ');
    text
}
