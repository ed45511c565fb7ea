//! Bytes on their way from a file, an object or a pipe, piece by piece and read ahead.

use std::fs::{self, File};
use std::io::{self, BufRead, Read, StdinLock, stdin};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, TryStreamExt};
use http::{HeaderValue, Method};
use indicatif::ProgressBar;
use tokio::task::{spawn, spawn_blocking};

use crate::ask::{Ask, Reply};
use crate::error::Error;
use crate::list::Found;
use crate::place::Remote;
use crate::server::Server;
use crate::sum::Check;

/// The least that is sent or fetched at once, unless there is less.
pub(crate) const PIECE_LEN: u64 = 16 << 20;
/// The most parts of an upload.
pub(crate) const PIECES_MAX: u64 = 10_000;
/// How much of one thing is in memory, besides one piece.
const AHEAD_LEN: u64 = 64 << 20;

/// Bytes in order.
pub(crate) struct Flow {
    name: String,
    pieces: BoxStream<'static, Result<Bytes, Error>>,
    check: Option<Check>,
}

impl Flow {
    /// The next piece; `None` after the last one, if all were as they were stored.
    pub(crate) async fn next(&mut self) -> Result<Option<Bytes>, Error> {
        let Some(bytes) = self.pieces.try_next().await? else {
            return match self.check.take().is_none_or(Check::holds) {
                true => Ok(None),
                false => Err(Error::Damaged(self.name.clone())),
            };
        };
        if let Some(check) = &mut self.check {
            check.update(&bytes);
        }
        Ok(Some(bytes))
    }

    /// The same bytes, whose lengths are added to a meter.
    pub(crate) fn counted(self, meter: ProgressBar) -> Self {
        let pieces = self
            .pieces
            .inspect_ok(move |piece| meter.inc(piece.len() as u64));
        Self {
            pieces: pieces.boxed(),
            ..self
        }
    }

    /// The same bytes in pieces of this length, but for the last one.
    pub(crate) fn in_pieces_of(self, len: u64) -> Self {
        let len = usize::try_from(len).unwrap_or(usize::MAX);
        let start = (self.pieces.fuse(), Bytes::new());
        let pieces = stream::try_unfold(start, move |(mut pieces, mut rest)| async move {
            let mut piece = Vec::new();
            while piece.len() < len {
                if rest.is_empty() {
                    let Some(next) = pieces.try_next().await? else {
                        break;
                    };
                    rest = next;
                }
                piece.extend_from_slice(&rest.split_to(rest.len().min(len - piece.len())));
            }
            Ok((!piece.is_empty()).then_some((Bytes::from(piece), (pieces, rest))))
        });
        Self {
            pieces: pieces.boxed(),
            ..self
        }
    }

    /// What a file holds there.
    pub(crate) fn of_file(path: &Path, range: Range<u64>) -> Result<Self, Error> {
        if fs::metadata(path).is_ok_and(|about| !about.is_file()) {
            let path = path.display();
            return Err(Error::Usage(format!(
                "`{path}` is no file, and its length not known: use pipe"
            )));
        }
        let file = Arc::new(File::open(path).map_err(Error::file(path))?);
        let path: Arc<Path> = path.into();
        let name = path.display().to_string();
        let read = move |(from, len): (u64, usize)| {
            let (file, path) = (Arc::clone(&file), Arc::clone(&path));
            async move {
                let mut bytes = vec![0; len];
                file.read_exact_at(&mut bytes, from)
                    .map_err(Error::file(&path))?;
                Ok(Bytes::from(bytes))
            }
        };
        Ok(Self {
            name,
            pieces: ahead(range, read),
            check: None,
        })
    }

    /// What comes in by a pipe. Its length is not known, so pieces grow.
    pub(crate) fn of_input() -> Self {
        Self::of_input_by(|input, number| {
            let mut bytes = Vec::new();
            let len = PIECE_LEN << (number / 1000).min(10);
            input.take(len).read_to_end(&mut bytes).map(|_| bytes)
        })
    }

    /// The same for whoever must not wait for a whole piece: a pipe may be slow, and never end.
    pub(crate) fn of_input_as_it_comes() -> Self {
        Self::of_input_by(|mut input, _| {
            let bytes = input.fill_buf()?.to_vec();
            input.consume(bytes.len());
            Ok(bytes)
        })
    }

    /// `piece` reads the piece of a number, and an empty one at the end.
    fn of_input_by(piece: fn(StdinLock<'static>, u64) -> io::Result<Vec<u8>>) -> Self {
        let pieces = stream::try_unfold(0, move |number| async move {
            let read = spawn_blocking(move || piece(stdin().lock(), number));
            let read = read.await.map_err(io::Error::other).flatten();
            let bytes = read.map_err(Error::file(Path::new("-")))?;
            Ok((!bytes.is_empty()).then_some((Bytes::from(bytes), number + 1)))
        });
        Self {
            name: "-".to_owned(),
            pieces: pieces.boxed(),
            check: None,
        }
    }
}

/// Reads pieces of a range, some at the same time.
fn ahead<R>(
    range: Range<u64>,
    read: impl Fn((u64, usize)) -> R + Send + 'static,
) -> BoxStream<'static, Result<Bytes, Error>>
where
    R: Future<Output = Result<Bytes, Error>> + Send + 'static,
{
    let (start, len) = (range.start, range.end.saturating_sub(range.start));
    let piece = piece_len(len);
    let starts = (0..len.div_ceil(piece)).map(move |number| number * piece);
    let pieces = starts.map(move |from| {
        (
            start + from,
            usize::try_from(piece.min(len - from)).unwrap_or(usize::MAX),
        )
    });
    let at_once = usize::try_from(AHEAD_LEN / piece).unwrap_or(1).max(1);
    let reading = stream::iter(pieces).map(move |range| {
        let reading = spawn(read(range));
        async move { reading.await.map_err(io::Error::other)? }
    });
    reading.buffered(at_once).boxed()
}

/// In which pieces something is sent that is so long.
fn piece_len(len: u64) -> u64 {
    const MIB: u64 = 1 << 20;
    len.div_ceil(PIECES_MAX)
        .div_ceil(MIB)
        .saturating_mul(MIB)
        .max(PIECE_LEN)
}

/// An object as it was when somebody looked.
#[derive(Clone)]
pub(crate) struct Object {
    pub(crate) server: Arc<Server>,
    pub(crate) remote: Remote,
    pub(crate) version: Option<String>,
    pub(crate) found: Found,
    /// What the server says of it, if it was asked.
    pub(crate) head: Option<Arc<Reply>>,
}

impl Object {
    /// Looks at it.
    pub(crate) async fn find(
        server: Arc<Server>,
        remote: Remote,
        version: Option<String>,
    ) -> Result<Self, Error> {
        let mut object = Self {
            server,
            remote,
            version,
            found: Found::default(),
            head: None,
        };
        let head = match object.server.ask(&object.ask(Method::HEAD)).await {
            // An answer to HEAD has no body to say whether it is for the keys or for a policy.
            Err(error) if error.code() == "Forbidden" => {
                let first = HeaderValue::from_static("bytes=0-0");
                let why = object
                    .server
                    .ask(&object.ask(Method::GET).header("range", first))
                    .await;
                return Err(why.err().unwrap_or(error));
            }
            head => head?,
        };
        object.found = Found::of_head(&object.remote.key, &head);
        object.head = Some(Arc::new(head));
        Ok(object)
    }

    /// As a list has it, with its version if that is one of versions.
    pub(crate) fn listed(server: Arc<Server>, remote: Remote, found: Found) -> Self {
        Self {
            server,
            remote,
            version: found.version.as_ref().map(|version| version.id.clone()),
            found,
            head: None,
        }
    }

    /// The same with everything that the server says of it.
    pub(crate) async fn whole(self) -> Result<Self, Error> {
        match self.head {
            Some(_) => Ok(self),
            None => Self::find(self.server, self.remote, self.version).await,
        }
    }

    fn ask(&self, method: Method) -> Ask {
        let ask = Ask::new(method, &self.remote.bucket, &self.remote.key);
        let ask = ask.header("x-amz-checksum-mode", HeaderValue::from_static("ENABLED"));
        let ask = ask.headers(&self.server.transit.ciphers.to_use(&self.remote));
        match &self.version {
            Some(version) => ask.query("versionId", version),
            None => ask,
        }
    }

    /// Its bytes. It fails if the object changes meanwhile.
    pub(crate) async fn flow(self, meter: Option<ProgressBar>) -> Result<Flow, Error> {
        self.flow_from(0, meter).await
    }

    /// The same without the first ones. Sums are of all bytes, so a rest is held against none.
    pub(crate) async fn flow_from(
        self,
        start: u64,
        meter: Option<ProgressBar>,
    ) -> Result<Flow, Error> {
        let (name, len) = (self.remote.to_string(), self.found.size);
        let mut ask = self.ask(Method::GET);
        ask.meter = meter;
        if len <= PIECE_LEN && start == 0 {
            return Ok(Flow {
                name,
                pieces: stream::once(async move { self.fetch(&ask).await }).boxed(),
                check: None,
            });
        }
        let object = self.whole().await?;
        let check = match &object.head {
            Some(head) if start == 0 => object.check(head).await?,
            _ => None,
        };
        if let Ok(tag) = HeaderValue::from_str(&format!("\"{}\"", object.found.etag)) {
            ask = ask.header("if-match", tag);
        }
        let read = move |(from, len): (u64, usize)| {
            let (server, ask) = (Arc::clone(&object.server), ask.clone());
            async move {
                let range = format!("bytes={from}-{}", from + len as u64 - 1);
                let range = HeaderValue::from_str(&range).map_err(|_| Error::Unclear(range))?;
                let reply = server.ask(&ask.header("range", range)).await?;
                match reply.body.len() == len {
                    true => Ok(reply.body),
                    false => Err(Error::Unclear(server.url())),
                }
            }
        };
        Ok(Flow {
            name,
            pieces: ahead(start..len, read),
            check,
        })
    }

    /// One of the parts in which it was made, by one request.
    pub(crate) async fn part(&self, number: u32) -> Result<Bytes, Error> {
        let ask = self
            .ask(Method::GET)
            .query("partNumber", &number.to_string());
        Ok(self.server.ask(&ask).await?.body)
    }

    /// All of a small one, by one request.
    async fn fetch(&self, ask: &Ask) -> Result<Bytes, Error> {
        let reply = self.server.ask(ask).await?;
        if let Some(mut check) = self.check(&reply).await? {
            check.update(&reply.body);
            if !check.holds() {
                return Err(Error::Damaged(self.remote.to_string()));
            }
        }
        Ok(reply.body)
    }

    /// What its bytes must sum up to, by what the server said of it.
    async fn check(&self, said: &Reply) -> Result<Option<Check>, Error> {
        let Some(check) = Check::of(&said.headers) else {
            return Ok(None);
        };
        let length = |number: u32| async move {
            let ask = self
                .ask(Method::HEAD)
                .query("partNumber", &number.to_string());
            let head = self.server.ask(&ask).await?;
            Ok::<u64, Error>(head.header("content-length").parse().unwrap_or(0))
        };
        let lengths = stream::iter(1..=check.parts()).map(length).buffered(8);
        let lengths: Vec<u64> = lengths.try_collect().await?;
        Ok(Some(check.with_parts(lengths)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_upload_has_too_many_parts() {
        for len in [
            0,
            1,
            PIECE_LEN,
            PIECE_LEN * PIECES_MAX,
            PIECE_LEN * PIECES_MAX + 1,
            50 << 40,
        ] {
            let piece = piece_len(len);
            assert!(
                piece >= PIECE_LEN && len.div_ceil(piece) <= PIECES_MAX,
                "{len}"
            );
        }
        assert_eq!(piece_len(PIECE_LEN * PIECES_MAX), PIECE_LEN);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_file_flows_in_order_and_one_that_was_cut_fails() {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("f");
        let len = usize::try_from(3 * PIECE_LEN + 5).unwrap();
        let bytes: Vec<u8> = (0..len).map(|at| (at / 1000) as u8).collect();
        std::fs::write(&path, &bytes).unwrap();
        let mut flow = Flow::of_file(&path, 0..len as u64).unwrap();
        let mut read = Vec::new();
        while let Some(piece) = flow.next().await.unwrap() {
            read.extend_from_slice(&piece);
        }
        assert!(read == bytes);
        let mut flow = Flow::of_file(&path, 0..len as u64 + 1).unwrap();
        let cut = loop {
            match flow.next().await {
                Ok(Some(_)) => {}
                other => break other,
            }
        };
        assert!(cut.is_err());
        assert!(
            Flow::of_file(&path, 0..0)
                .unwrap()
                .next()
                .await
                .unwrap()
                .is_none()
        );
    }
}
