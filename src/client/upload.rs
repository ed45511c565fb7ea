//! Objects are made: whole, or in parts that are sent at the same time.

use std::collections::BTreeMap;
use std::num::NonZeroUsize;
use std::sync::Arc;

use auth::PayloadHash;
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesOrdered;
use http::{HeaderMap, HeaderName, HeaderValue, Method};
use indicatif::ProgressBar;
use s3wire::{Checksum, ChecksumAlgorithm, Document, ObjectChecksum, combine, composite};
use tokio::task::{JoinHandle, spawn};

use crate::ask::{Ask, text};
use crate::error::Error;
use crate::flow::{Flow, PIECES_MAX};
use crate::memory::Memory;
use crate::place::Remote;
use crate::server::Server;
use crate::sum::sum;

/// How many parts are on their way at the same time, unless somebody says.
const PARTS_AT_ONCE: usize = 4;

/// An object that is to be made.
#[derive(Clone)]
pub(crate) struct Upload {
    pub(crate) server: Arc<Server>,
    pub(crate) to: Remote,
    /// What is kept with it.
    pub(crate) headers: HeaderMap,
    pub(crate) algorithm: ChecksumAlgorithm,
    pub(crate) parts: Parts,
    pub(crate) meter: Option<ProgressBar>,
}

/// What somebody wishes of the parts of an upload.
#[derive(Clone, Copy, Default)]
pub(crate) struct Parts {
    pub(crate) len: Option<u64>,
    pub(crate) at_once: Option<NonZeroUsize>,
}

impl Parts {
    /// Fails if so many bytes would be more parts than S3 takes.
    pub(crate) fn must_hold(self, bytes: u64, to: &Remote) -> Result<(), Error> {
        match self.len.is_some_and(|len| bytes.div_ceil(len) > PIECES_MAX) {
            true => Err(Error::Usage(format!(
                "`{to}` would have more than {PIECES_MAX} parts: raise --part-size, or leave it out"
            ))),
            false => Ok(()),
        }
    }
}

/// A part that the server has.
#[derive(Debug, Clone)]
pub(crate) struct Part {
    number: u32,
    etag: String,
    sum: Option<Checksum>,
    len: u64,
}

impl Upload {
    /// Makes it of all that flows. An upload that is remembered stays open if it fails, and goes on next time.
    pub(crate) async fn run(self, mut flow: Flow, memory: Option<Memory>) -> Result<(), Error> {
        if let Some(len) = self.parts.len {
            flow = flow.in_pieces_of(len);
        }
        let first = flow.next().await?.unwrap_or_default();
        let Some(second) = flow.next().await? else {
            return self.put(first).await;
        };
        let mut memory = memory;
        let (id, known) = self.begin(memory.as_mut()).await?;
        let sent = self.send(&id, &known, vec![second, first], flow).await;
        let done = match sent {
            Ok(parts) => self.complete(&id, &parts).await,
            Err(error) => Err(error),
        };
        match (&done, memory) {
            (Ok(()), Some(memory)) => memory.forget(),
            (Err(_), None) => self.abort(&id).await,
            _ => {}
        }
        done
    }

    /// Makes it by one request, which can be sent again only from memory.
    pub(crate) async fn run_whole(self, mut flow: Flow) -> Result<(), Error> {
        let mut all = Vec::new();
        while let Some(piece) = flow.next().await? {
            all.extend_from_slice(&piece);
        }
        self.put(all.into()).await
    }

    /// Gives up an upload that failed. Why is told already; servers give up what is left after a while.
    pub(crate) async fn abort(&self, id: &str) {
        let _ = self.server.ask(&self.ask(Method::DELETE, id)).await;
    }

    async fn put(&self, bytes: Bytes) -> Result<(), Error> {
        let ask = Ask::new(Method::PUT, &self.to.bucket, &self.to.key).headers(&self.headers);
        let ask = self.with_sum(ask, sum(self.algorithm, &bytes)).body(bytes);
        self.server.ask(&ask).await.map(drop)
    }

    /// About an upload.
    fn ask(&self, method: Method, id: &str) -> Ask {
        Ask::new(method, &self.to.bucket, &self.to.key)
            .query("uploadId", id)
            .headers(&self.server.transit.ciphers.to_use(&self.to))
    }

    /// The sum is signed, and the server looks at it; a second one is for whoever could change both.
    fn with_sum(&self, mut ask: Ask, sum: Checksum) -> Ask {
        if let Ok(value) = HeaderValue::from_str(&sum.to_base64()) {
            ask = ask.header(self.algorithm.header(), value);
        }
        ask.payload = self.server.is_secure().then_some(PayloadHash::Unsigned);
        ask.meter.clone_from(&self.meter);
        ask
    }

    /// An upload with the parts that it has: one that was begun earlier, if it is still open.
    async fn begin(
        &self,
        memory: Option<&mut Memory>,
    ) -> Result<(String, BTreeMap<u32, Part>), Error> {
        let Some(memory) = memory else {
            return Ok((self.initiate(Some(self.algorithm)).await?, BTreeMap::new()));
        };
        if let Some(id) = memory.id() {
            match self.parts(&id).await {
                Ok(parts) => return Ok((id, parts)),
                Err(error) if error.is_absent() => {}
                Err(error) => return Err(error),
            }
        }
        let id = self.initiate(Some(self.algorithm)).await?;
        memory.keep(&id);
        Ok((id, BTreeMap::new()))
    }

    /// Begins an upload whose parts must have this sum, if any.
    pub(crate) async fn initiate(&self, sum: Option<ChecksumAlgorithm>) -> Result<String, Error> {
        let ask = Ask::new(Method::POST, &self.to.bucket, &self.to.key).query("uploads", "");
        let mut ask = ask.headers(&self.headers);
        if let Some(sum) = sum {
            let form = match sum {
                ChecksumAlgorithm::Sha1 | ChecksumAlgorithm::Sha256 => "COMPOSITE",
                _ => "FULL_OBJECT",
            };
            ask = ask
                .header(
                    "x-amz-checksum-algorithm",
                    HeaderValue::from_static(sum.as_str()),
                )
                .header("x-amz-checksum-type", HeaderValue::from_static(form));
        }
        let begun = self
            .server
            .ask(&ask)
            .await?
            .document("InitiateMultipartUploadResult")?;
        Ok(text(&begun, "UploadId").to_owned())
    }

    /// What the server has of an upload.
    async fn parts(&self, id: &str) -> Result<BTreeMap<u32, Part>, Error> {
        let mut parts = BTreeMap::new();
        let mut after = "0".to_owned();
        loop {
            let ask = self
                .ask(Method::GET, id)
                .query("part-number-marker", &after);
            let page = self.server.ask(&ask).await?.document("ListPartsResult")?;
            for part in page.children.iter().filter(|child| child.name == "Part") {
                let part = Part {
                    number: text(part, "PartNumber").parse().unwrap_or(0),
                    etag: text(part, "ETag").to_owned(),
                    sum: Checksum::parse(self.algorithm, text(part, self.algorithm.element())),
                    len: text(part, "Size").parse().unwrap_or(0),
                };
                parts.insert(part.number, part);
            }
            if text(&page, "IsTruncated") != "true" {
                return Ok(parts);
            }
            text(&page, "NextPartNumberMarker").clone_into(&mut after);
        }
    }

    /// Sends all pieces; `begun` are the first ones, the very first last.
    async fn send(
        &self,
        id: &str,
        known: &BTreeMap<u32, Part>,
        mut begun: Vec<Bytes>,
        mut flow: Flow,
    ) -> Result<Vec<Part>, Error> {
        let mut sending: FuturesOrdered<JoinHandle<Result<Part, Error>>> = FuturesOrdered::new();
        let mut parts = Vec::new();
        let at_once = self.parts.at_once.map_or(PARTS_AT_ONCE, NonZeroUsize::get);
        let mut bytes = 0;
        for number in 1.. {
            let piece = match begun.pop() {
                Some(piece) => Some(piece),
                None => flow.next().await?,
            };
            let Some(piece) = piece else { break };
            bytes += piece.len() as u64;
            self.parts.must_hold(bytes, &self.to)?;
            if sending.len() == at_once
                && let Some(part) = sending.next().await
            {
                parts.push(part.map_err(std::io::Error::other)??);
            }
            let (upload, id, known) = (self.clone(), id.to_owned(), known.get(&number).cloned());
            sending.push_back(spawn(async move {
                upload.part(&id, number, piece, known).await
            }));
        }
        while let Some(part) = sending.next().await {
            parts.push(part.map_err(std::io::Error::other)??);
        }
        Ok(parts)
    }

    async fn part(
        &self,
        id: &str,
        number: u32,
        bytes: Bytes,
        known: Option<Part>,
    ) -> Result<Part, Error> {
        let (sum, len) = (sum(self.algorithm, &bytes), bytes.len() as u64);
        if let Some(known) = known.filter(|known| known.sum == Some(sum) && known.len == len) {
            if let Some(meter) = &self.meter {
                meter.inc(len);
            }
            return Ok(known);
        }
        let ask = self
            .ask(Method::PUT, id)
            .query("partNumber", &number.to_string());
        let reply = self
            .server
            .ask(&self.with_sum(ask, sum).body(bytes))
            .await?;
        let etag = reply.header("etag").to_owned();
        let sum = Some(sum);
        Ok(Part {
            number,
            etag,
            sum,
            len,
        })
    }

    /// A part that the server takes from an object that it has.
    pub(crate) async fn copied_part(
        &self,
        id: &str,
        (number, len): (u32, u64),
        source: &HeaderMap,
    ) -> Result<Part, Error> {
        let ask = self
            .ask(Method::PUT, id)
            .query("partNumber", &number.to_string());
        let copied = self
            .server
            .ask(&ask.headers(source))
            .await?
            .document("CopyPartResult")?;
        Ok(Part {
            number,
            etag: text(&copied, "ETag").to_owned(),
            sum: Checksum::parse(self.algorithm, text(&copied, self.algorithm.element())),
            len,
        })
    }

    /// Makes an object of the parts, and looks whether it is of these.
    pub(crate) async fn complete(&self, id: &str, parts: &[Part]) -> Result<(), Error> {
        let mut document = Document::new("CompleteMultipartUpload");
        for part in parts {
            document.within("Part", |document| {
                document.shown("PartNumber", part.number);
                document.text("ETag", &part.etag);
                let sum = part.sum.map(|sum| sum.to_base64());
                document.optional(self.algorithm.element(), sum.as_deref());
            });
        }
        let ask = self.ask(Method::POST, id).body(document.finish());
        let done = self
            .server
            .ask(&ask)
            .await?
            .document("CompleteMultipartUploadResult")?;
        let said = text(&done, self.algorithm.element());
        let known: Option<Vec<(Checksum, u64)>> = parts
            .iter()
            .map(|part| Some((part.sum?, part.len)))
            .collect();
        // Older servers sum up the sums, whatever they are asked for.
        let known = known.and_then(|parts| match said.contains('-') {
            true => composite(&parts.into_iter().map(|(sum, _)| sum).collect::<Vec<_>>()),
            false => combine(&parts),
        });
        let differs = |known: ObjectChecksum| !said.is_empty() && known.to_text() != said;
        match known.is_some_and(differs) {
            true => Err(Error::Damaged(self.to.to_string())),
            false => Ok(()),
        }
    }
}

/// Headers of an object that go with it wherever it is copied.
pub(crate) fn carried(headers: &HeaderMap) -> HeaderMap {
    let headers = headers.iter().filter(|(name, _)| is_carried(name.as_str()));
    headers
        .map(|(name, value)| (name.clone(), value.clone()))
        .collect()
}

/// Whether a header is about an object, and not about an answer.
pub(crate) fn is_carried(name: &str) -> bool {
    const CARRIED: [&str; 6] = [
        "cache-control",
        "content-disposition",
        "content-encoding",
        "content-language",
        "content-type",
        "expires",
    ];
    CARRIED.contains(&name) || name.starts_with("x-amz-meta-")
}

/// Reads `--attr`: `name=value;name=value`. What is no header of HTTP becomes metadata of the user.
pub(crate) fn attributes(text: &str) -> Result<HeaderMap, Error> {
    let mut headers = HeaderMap::new();
    for pair in text
        .split(';')
        .map(str::trim)
        .filter(|pair| !pair.is_empty())
    {
        let wrong = || {
            Error::Usage(format!(
                "`{pair}`: an attribute is NAME=VALUE, and several have `;` between them"
            ))
        };
        let (name, value) = pair.split_once('=').ok_or_else(wrong)?;
        let name = match name.to_ascii_lowercase() {
            name if name.is_empty() => return Err(wrong()),
            name if is_carried(&name) => name,
            name => format!("x-amz-meta-{name}"),
        };
        let name = HeaderName::from_bytes(name.as_bytes()).map_err(|_| wrong())?;
        headers.insert(
            name,
            HeaderValue::from_bytes(value.as_bytes()).map_err(|_| wrong())?,
        );
    }
    Ok(headers)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attributes_are_headers_or_metadata() {
        for bad in ["a", "a b=c", "=c", "a=b\u{1}"] {
            assert!(attributes(bad).is_err(), "{bad}");
        }
        let headers =
            attributes("Cache-Control=max-age=90,public; Owner=Ann;x-amz-meta-a=b;").unwrap();
        let found: Vec<(&str, &[u8])> = headers
            .iter()
            .map(|(name, value)| (name.as_str(), value.as_bytes()))
            .collect();
        assert_eq!(found.len(), 3);
        for pair in [
            ("cache-control", "max-age=90,public"),
            ("x-amz-meta-owner", "Ann"),
            ("x-amz-meta-a", "b"),
        ] {
            assert!(found.contains(&(pair.0, pair.1.as_bytes())), "{pair:?}");
        }
        assert!(attributes("").unwrap().is_empty());
    }
}
