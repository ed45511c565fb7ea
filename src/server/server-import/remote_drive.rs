//! A MinIO drive on another node, and the handler of its requests.
//!
//! A response is one `u64` with the length of the encoded result, followed by a page of that result.
//! The result is a `u64` with the length of a JSON [`Reply`], that reply, and the data that it refers
//! to. Only a very large directory or metadata file needs a second page.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, try_join_all};
use minio_drives::{DriveError, DriveFiles, Entry, Layout, Listing, Space};
use serde::{Deserialize, Serialize};
use server_node::local_node::LocalNode;
use types::{DriveNumber, NodeId};

use crate::peers::{Request, call};

/// The most bytes of a result in one response. Messages between nodes have up to 4 MiB.
const PAGE_LEN_MAX: usize = 3 << 20;
/// The most data that a read or a batch of entries aims at, so that it fits in one page.
const DATA_LEN_MAX: u32 = 2 << 20;
/// The most entries of one request, which keeps it small whatever their names.
const ENTRIES_MAX: usize = 1000;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(120);

/// A call of [`DriveFiles`].
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct DriveRequest {
    /// The number of Sarsen's drive inside the MinIO drive.
    pub(crate) drive: DriveNumber,
    operation: Operation,
    is_plain: bool,
    /// The offset of the page in the result.
    offset: usize,
}

impl DriveRequest {
    pub(crate) fn is_removal(&self) -> bool {
        matches!(self.operation, Operation::Remove(_))
    }
}

#[derive(Clone, Serialize, Deserialize)]
enum Operation {
    List(String, String),
    Entries(String, Vec<String>),
    Read(String, u64, u32),
    Remove(String),
    Space,
}

#[derive(Serialize, Deserialize)]
enum Reply {
    /// Whether a listing is truncated. Also the reply to a read and a removal.
    Data(bool),
    Entries(Vec<WireEntry>),
    Space(u64, u64),
    NotFound,
    Failed(String),
}

/// An [`Entry`], with the length of its metadata in place of that.
#[derive(Serialize, Deserialize)]
enum WireEntry {
    Absent,
    File(u64, i64),
    Directory(Option<usize>, bool, i64),
    Failed(String),
}

impl WireEntry {
    fn encode(entry: Entry, data: &mut BytesMut) -> Self {
        match entry {
            Entry::Absent => Self::Absent,
            Entry::File {
                size,
                modified_nanos,
            } => Self::File(size, modified_nanos),
            Entry::Directory {
                metadata,
                has_children,
                modified_nanos,
            } => {
                data.extend_from_slice(metadata.as_deref().unwrap_or_default());
                let len = metadata.map(|metadata| metadata.len());
                Self::Directory(len, has_children, modified_nanos)
            }
            Entry::Failed(reason) => Self::Failed(reason),
        }
    }

    fn decode(self, data: &mut Bytes) -> Result<Entry, DriveError> {
        Ok(match self {
            Self::Absent => Entry::Absent,
            Self::File(size, modified_nanos) => Entry::File {
                size,
                modified_nanos,
            },
            Self::Directory(len, has_children, modified_nanos) => {
                // A copy, so that a cached object does not keep the whole response.
                let take = |len| split(data, len).map(|part| Bytes::copy_from_slice(&part));
                Entry::Directory {
                    metadata: len.map(take).transpose()?,
                    has_children,
                    modified_nanos,
                }
            }
            Self::Failed(reason) => Entry::Failed(reason),
        })
    }
}

fn invalid_response() -> DriveError {
    DriveError::Unreachable("the node sent an invalid response".to_owned())
}

fn split(data: &mut Bytes, len: usize) -> Result<Bytes, DriveError> {
    let part = (len <= data.len()).then(|| data.split_to(len));
    part.ok_or_else(invalid_response)
}

fn split_len(data: &mut Bytes) -> Result<usize, DriveError> {
    usize::try_from(split(data, size_of::<u64>())?.get_u64()).map_err(|_| invalid_response())
}

/// Executes a request on a local drive, and returns the response.
pub(crate) async fn serve(drive: &dyn DriveFiles, request: DriveRequest) -> Result<Bytes, String> {
    let layout = if request.is_plain {
        Layout::Plain
    } else {
        Layout::Erasure
    };
    let (reply, data) = match execute(drive, request.operation, layout).await {
        Ok(result) => result,
        Err(DriveError::NotFound) => (Reply::NotFound, Bytes::new()),
        Err(DriveError::Failed(reason)) => (Reply::Failed(reason), Bytes::new()),
        Err(DriveError::Unreachable(reason)) => return Err(reason),
    };
    let reply = serde_json::to_vec(&reply).map_err(|error| error.to_string())?;
    let reply_len = (reply.len() as u64).to_be_bytes();
    let mut result = Buf::chain(&reply_len[..], &reply[..]).chain(data);
    let mut response = BytesMut::with_capacity(result.remaining().min(PAGE_LEN_MAX) + 8);
    response.put_u64(result.remaining() as u64);
    result.advance(request.offset.min(result.remaining()));
    response.put(result.take(PAGE_LEN_MAX));
    Ok(response.freeze())
}

async fn execute(
    drive: &dyn DriveFiles,
    operation: Operation,
    layout: Layout,
) -> Result<(Reply, Bytes), DriveError> {
    Ok(match operation {
        Operation::List(directory, after) => {
            let listing = drive.list(directory, after, layout).await?;
            (Reply::Data(listing.truncated), listing.names)
        }
        Operation::Entries(directory, names) => {
            let (mut entries, mut data) = (Vec::new(), BytesMut::new());
            for entry in drive.entries(directory, names, layout).await? {
                entries.push(WireEntry::encode(entry, &mut data));
                if data.len() >= DATA_LEN_MAX as usize {
                    break;
                }
            }
            (Reply::Entries(entries), data.freeze())
        }
        Operation::Read(path, offset, len) => {
            (Reply::Data(false), drive.read(path, offset, len).await?)
        }
        Operation::Remove(path) => {
            drive.remove(path, layout).await?;
            (Reply::Data(false), Bytes::new())
        }
        Operation::Space => {
            let space = drive.space().await?;
            (Reply::Space(space.total, space.available), Bytes::new())
        }
    })
}

/// A MinIO drive on another node.
pub(crate) struct RemoteDrive {
    pub(crate) node: Arc<LocalNode>,
    pub(crate) peer: NodeId,
    pub(crate) number: DriveNumber,
    pub(crate) name: String,
}

impl fmt::Debug for RemoteDrive {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}

impl RemoteDrive {
    async fn send(
        &self,
        operation: Operation,
        layout: Layout,
    ) -> Result<(Reply, Bytes), DriveError> {
        let fetch = |offset| {
            let request = Request::Drive(DriveRequest {
                drive: self.number,
                operation: operation.clone(),
                is_plain: layout == Layout::Plain,
                offset,
            });
            async move {
                let page = call(&self.node, self.peer, &request, REQUEST_TIMEOUT).await;
                let mut page = page.map_err(DriveError::Unreachable)?;
                Ok::<_, DriveError>((split_len(&mut page)?, page))
            }
        };
        let (len, mut result) = fetch(0).await?;
        if result.len() < len {
            let mut whole = BytesMut::from(&result[..]);
            while whole.len() < len {
                match fetch(whole.len()).await? {
                    (same, page) if same == len && !page.is_empty() => whole.put(page),
                    _ => return Err(invalid_response()),
                }
            }
            result = whole.freeze();
        }
        let reply_len = split_len(&mut result)?;
        match serde_json::from_slice(&split(&mut result, reply_len)?) {
            Ok(Reply::NotFound) => Err(DriveError::NotFound),
            Ok(Reply::Failed(reason)) => Err(DriveError::Failed(reason)),
            Ok(reply) => Ok((reply, result)),
            Err(_) => Err(invalid_response()),
        }
    }
}

impl DriveFiles for RemoteDrive {
    fn name(&self) -> &str {
        &self.name
    }

    fn list(
        &self,
        dir: String,
        after: String,
        layout: Layout,
    ) -> BoxFuture<'_, Result<Listing, DriveError>> {
        async move {
            match self.send(Operation::List(dir, after), layout).await? {
                (Reply::Data(truncated), names) => Ok(Listing { names, truncated }),
                _ => Err(invalid_response()),
            }
        }
        .boxed()
    }

    fn entries(
        &self,
        dir: String,
        mut names: Vec<String>,
        layout: Layout,
    ) -> BoxFuture<'_, Result<Vec<Entry>, DriveError>> {
        names.truncate(ENTRIES_MAX);
        async move {
            match self.send(Operation::Entries(dir, names), layout).await? {
                (Reply::Entries(entries), mut data) => {
                    let entries = entries.into_iter();
                    entries.map(|entry| entry.decode(&mut data)).collect()
                }
                _ => Err(invalid_response()),
            }
        }
        .boxed()
    }

    fn read(
        &self,
        path: String,
        offset: u64,
        len: u32,
    ) -> BoxFuture<'_, Result<Bytes, DriveError>> {
        let read_from = |start: u32| {
            let part_len = DATA_LEN_MAX.min(len - start);
            let read = Operation::Read(path.clone(), offset + u64::from(start), part_len);
            self.send(read, Layout::Erasure)
        };
        let starts = (0..len.max(1)).step_by(DATA_LEN_MAX as usize);
        let reads = try_join_all(starts.map(read_from));
        async move {
            let mut parts = Vec::from_iter(reads.await?.into_iter().map(|(_, data)| data));
            Ok(match parts.len() {
                1 => parts.remove(0),
                _ => parts.concat().into(),
            })
        }
        .boxed()
    }

    fn remove(&self, path: String, layout: Layout) -> BoxFuture<'_, Result<(), DriveError>> {
        async move { self.send(Operation::Remove(path), layout).await.map(drop) }.boxed()
    }

    fn space(&self) -> BoxFuture<'_, Result<Space, DriveError>> {
        async move {
            match self.send(Operation::Space, Layout::Erasure).await? {
                (Reply::Space(total, available), _) => Ok(Space { total, available }),
                _ => Err(invalid_response()),
            }
        }
        .boxed()
    }
}
