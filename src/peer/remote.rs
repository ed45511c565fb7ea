//! A drive of another node.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use drive::{
    Commit, Committed, Discard, Drive, Error, Identity, MetaWrite, Register, Reply, Rows,
    RowsRequest, Scan, ScanPage, Settles, ShardReader, Stage, Status,
};
use parking_lot::Mutex;
use tokio::time::timeout;
use tonic::Status as Refused;
use types::DataId;

use crate::codec;
use crate::fault::{Words, error_of};
use crate::host::SeatId;
use crate::line::{Client, Line};
use crate::node::Node;
use crate::pages::{self, UNREADABLE};
use crate::reader::RemoteReader;
use crate::roster::{Admission, Roster};
use crate::settling::Settling;
use crate::stage::RemoteStage;
use crate::wire;
use crate::wire::answer::Answer;
use crate::wire::question::Question;

/// How long a drive may take for what needs its disk.
const DISK_WITHIN: Duration = Duration::from_secs(10);
/// How long it may take for the rest.
pub(crate) const CONTROL_WITHIN: Duration = Duration::from_secs(2);

/// A drive of another node. Its status and positions are those last heard, a fraction of a second
/// ago; it is offline while its node does not answer.
///
/// A request is made when its future is first polled. One that is given up may still happen. The small
/// store of a drive is its own node's alone: both requests for it fail.
pub struct RemoteDrive {
    pub(crate) seat: Arc<RemoteSeat>,
}

/// What all requests to a remote drive share.
pub(crate) struct RemoteSeat {
    pub(crate) node: Arc<Node>,
    pub(crate) id: SeatId,
    pub(crate) words: Arc<Words>,
    roster: Arc<Roster>,
    known: Mutex<Known>,
    pub(crate) settling: Settling,
}

/// What was last heard of the drive.
struct Known {
    identity: Identity,
    status: Status,
    position: u64,
    peers: Vec<(u8, u64)>,
    /// It acknowledged something since it was last asked how it fares.
    acknowledged: bool,
}

impl Known {
    /// How it fares, if it is the drive that the ledger has there.
    fn status(&self, admission: Admission) -> Status {
        match &self.status {
            Status::Offline(why) => Status::Offline(Arc::clone(why)),
            _ if admission.rules_out(self.identity.drive) => {
                Status::Offline("it is not the drive that was admitted to its seat".into())
            }
            status => status.clone(),
        }
    }
}

impl RemoteSeat {
    pub(crate) fn new(
        node: Arc<Node>,
        expected: Identity,
        words: Arc<Words>,
        roster: Arc<Roster>,
    ) -> Arc<Self> {
        let why = format!("node {} was not heard yet", node.id);
        Arc::new(Self {
            node,
            id: (expected.pool, expected.set, expected.place),
            words,
            roster,
            known: Mutex::new(Known {
                identity: expected,
                status: Status::Offline(why.into()),
                position: 0,
                peers: Vec::new(),
                acknowledged: false,
            }),
            settling: Settling::default(),
        })
    }

    /// Its node is asked how it fares: what it acknowledges from now on may be newer than the answer.
    pub(crate) fn asked(&self) {
        self.known.lock().acknowledged = false;
    }

    /// The drive cannot be reached.
    pub(crate) fn lost(&self, why: &str) {
        self.known.lock().status = Status::Offline(why.into());
    }

    /// Takes over what its node says of it.
    pub(crate) fn heard(&self, state: &wire::DriveState) {
        let (Some(drive), Some(deployment)) = (state.drive, state.deployment) else {
            return self.lost("its node says nothing that this release can read");
        };
        let peers = codec::read_peers(&state.peers);
        let mut known = self.known.lock();
        if known.identity.drive != drive.into() {
            self.settling.forget();
            known.acknowledged = false;
        }
        known.identity.drive = drive.into();
        known.identity.deployment = deployment.into();
        known.status = codec::read_status(state.status(), state.why.clone());
        if !known.acknowledged {
            known.position = state.position;
            known.peers = peers;
        }
    }

    /// Takes over what a commit was answered with.
    fn acknowledged(&self, answer: &wire::CommitAnswer) {
        let mut known = self.known.lock();
        known.acknowledged = true;
        known.position = known.position.max(answer.position);
        for (place, position) in codec::read_peers(&answer.peers) {
            match known.peers.iter_mut().find(|(known, _)| *known == place) {
                Some((_, known)) => *known = position.max(*known),
                None => known.peers.push((place, position)),
            }
        }
    }

    /// Whom a request is for, by what its caller can know now: it takes the answer of a drive that is
    /// no more than joining for no vote.
    pub(crate) fn addressee(&self) -> Result<wire::Addressee, Error> {
        let admission = self.roster.of(self.id);
        let known = self.known.lock();
        if let Status::Offline(why) = known.status(admission) {
            return Err(Error::Offline(why));
        }
        Ok(wire::Addressee {
            seat: Some(self.id.into()),
            drive: Some(known.identity.drive.to_bytes().into()),
            votes: known.status != Status::Joining,
            membership: admission.membership.as_u64(),
        })
    }

    pub(crate) fn error(&self, refused: &Refused) -> Error {
        error_of(refused, &self.words)
    }

    async fn ask(&self, question: Question) -> Result<Vec<Answer>, Error> {
        let answers = self.node.ask(question).await;
        answers.map_err(|refused| self.error(&refused))
    }

    /// A client on one of the lines to the node.
    pub(crate) async fn client(&self, line: &Line) -> Result<Client, Error> {
        let client = line.client().await;
        client.map_err(|unsent| Error::Offline(unsent.to_string().into()))
    }

    async fn commit(&self, commit: Commit) -> Result<Committed, Error> {
        let to = self.addressee()?;
        let carried = self.settling.take();
        let settles = carried.as_ref().and_then(|carried| carried.settles());
        let answers = self.ask(Question::Commit(Box::new(wire::CommitRequest {
            // A drive that joins takes commits as others do.
            to: Some(wire::Addressee { votes: false, ..to }),
            fence: Some(commit.fence.into()),
            register: codec::register(&commit.register),
            row: Some(codec::row(&commit.row)),
            inline: commit.inline,
            settles: settles.map(wire::Settles::from),
        })));
        let answers = answers.await?;
        let Some(Answer::Commit(answer)) = answers.first() else {
            return Err(UNREADABLE);
        };
        self.acknowledged(answer);
        if let Some(carried) = carried {
            carried.heard();
        }
        let position = answer.position;
        Ok(Committed { position })
    }

    async fn rows(&self, request: RowsRequest) -> Result<Rows, Error> {
        let to = Some(self.addressee()?);
        let pages = self.ask(Question::Rows(wire::RowsRequest {
            to,
            raise: request.raise.map(wire::Fence::from),
            slot: request.slot.number().into(),
            register: codec::register(&request.register),
            want: Some(request.want.into()),
        }));
        let mut rows = Rows::new();
        for page in pages.await? {
            let Answer::Rows(page) = page else {
                return Err(UNREADABLE);
            };
            pages::add_rows(&mut rows, page)?;
        }
        Ok(rows)
    }

    async fn scan(&self, scan: Scan) -> Result<ScanPage, Error> {
        let to = Some(self.addressee()?);
        let mut client = self.client(&self.node.calls).await?;
        let pages = client.scan(wire::ScanRequest {
            to,
            start: Bytes::copy_from_slice(&scan.start),
            prefix: scan.prefix.into(),
            delimiter: scan.delimiter.map(|bytes| Bytes::copy_from_slice(&bytes)),
            want: Some(scan.want.into()),
            rows_max: u64::try_from(scan.rows_max).unwrap_or(u64::MAX),
        });
        let pages = pages.await.map_err(|refused| self.error(&refused))?;
        let mut pages = pages.into_inner();
        let mut whole = ScanPage::default();
        while let Some(page) = pages.message().await.transpose() {
            pages::add_scan(&mut whole, page.map_err(|refused| self.error(&refused))?)?;
        }
        // Who reads on would ask for ever.
        match whole.next.as_ref().is_some_and(|next| *next <= scan.start) {
            true => Err(UNREADABLE),
            false => Ok(whole),
        }
    }

    async fn discard(&self, discard: Discard) -> Result<(), Error> {
        let to = self.addressee()?;
        let rows = discard.rows.into_iter().map(wire::Exact::from);
        let done = self.ask(Question::Discard(wire::DiscardRequest {
            to: Some(wire::Addressee { votes: false, ..to }),
            fence: Some(discard.fence.into()),
            register: codec::register(&discard.register),
            rows: rows.collect(),
            keep: codec::files(&discard.keep),
        }));
        done.await.map(|_| ())
    }

    /// Tells what waits to be told, if no commit takes it along.
    pub(crate) async fn flush(&self) -> Result<(), Error> {
        if self.settling.is_empty() {
            return Ok(());
        }
        let to = self.addressee()?;
        let (settles, changes) = self.settling.copy();
        let told = self.ask(Question::Settle(wire::SettleRequest {
            to: Some(wire::Addressee { votes: false, ..to }),
            settles: Some((&settles).into()),
        }));
        told.await?;
        self.settling.heard(changes);
        Ok(())
    }
}

impl RemoteDrive {
    /// Asks, and does not wait for longer than that.
    fn ask<T: Send + 'static, F>(
        &self,
        within: Duration,
        request: impl FnOnce(Arc<RemoteSeat>) -> F + Send + 'static,
    ) -> Reply<T>
    where
        F: Future<Output = Result<T, Error>> + Send + 'static,
    {
        // The future is made in its box, which would else have room for it twice.
        let seat = Arc::clone(&self.seat);
        Box::pin(async move {
            let answer = timeout(within, request(seat)).await;
            answer.unwrap_or(Err(Error::Timeout))
        })
    }
}

impl Drive for RemoteDrive {
    fn identity(&self) -> Identity {
        self.seat.known.lock().identity.clone()
    }

    fn status(&self) -> Status {
        let admission = self.seat.roster.of(self.seat.id);
        self.seat.known.lock().status(admission)
    }

    fn commit(&self, commit: Commit) -> Reply<Committed> {
        self.ask(DISK_WITHIN, |seat| async move { seat.commit(commit).await })
    }

    fn rows(&self, request: RowsRequest) -> Reply<Rows> {
        self.ask(DISK_WITHIN, |seat| async move { seat.rows(request).await })
    }

    fn scan(&self, scan: Scan) -> Reply<ScanPage> {
        self.ask(DISK_WITHIN, |seat| async move { seat.scan(scan).await })
    }

    fn settle(&self, settles: Settles) {
        self.seat.settling.add(settles);
    }

    fn discard(&self, discard: Discard) -> Reply<()> {
        self.ask(
            DISK_WITHIN,
            |seat| async move { seat.discard(discard).await },
        )
    }

    fn stage(&self, data: DataId, register: Arc<Register>) -> Reply<Box<dyn Stage>> {
        // That of a node which retires would take it, and be counted on.
        if self.status() == Status::ReadOnly {
            return Box::pin(async { Err(Error::ReadOnly) });
        }
        self.ask(CONTROL_WITHIN, move |seat| async move {
            let stage = RemoteStage::begin(seat, data, &register).await?;
            Ok(Box::new(stage) as Box<dyn Stage>)
        })
    }

    fn read_shards(&self, files: Arc<[DataId]>) -> Box<dyn ShardReader> {
        Box::new(RemoteReader::begin(&self.seat, files))
    }

    fn meta_write(&self, _: Vec<MetaWrite>) -> Reply<()> {
        Box::pin(async { Err(NOT_OURS) })
    }

    fn meta_scan(&self, _: Bytes) -> Reply<Vec<(Bytes, Bytes)>> {
        Box::pin(async { Err(NOT_OURS) })
    }

    fn positions(&self) -> (u64, Vec<(u8, u64)>) {
        let known = self.seat.known.lock();
        (known.position, known.peers.clone())
    }
}

/// The small store of a drive is its node's own.
const NOT_OURS: Error = Error::Io(std::io::ErrorKind::Unsupported);
