//! The small requests of another node, answered as each is done.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use drive::{Commit, Discard, Drive, Error, Register, RowsRequest, Status};
use futures_util::Stream;
use futures_util::stream::FuturesUnordered;
use tokio::time::{Sleep, sleep};
use tonic::{Status as Refused, Streaming};
use types::DriveId;

use crate::codec;
use crate::fault::refusal;
use crate::holding::Holding;
use crate::host::Host;
use crate::pages;
use crate::serve::Session;
use crate::talk::together;
use crate::wire;
use crate::wire::answer::Answer;
use crate::wire::question::Question;

/// Requests of one node that are under way at once; more wait in the connection.
const UNDER_WAY_MAX: usize = 4096;
/// How long an answer may wait for others.
const HELD_FOR: Duration = Duration::from_millis(1);

/// The drive that a request is for.
pub(crate) struct Seated {
    pub(crate) drive: Arc<dyn Drive>,
    id: DriveId,
    votes: bool,
}

impl Seated {
    pub(crate) fn find(host: &Host, to: Option<wire::Addressee>) -> Result<Self, Refused> {
        let read = |to: wire::Addressee| Some((codec::read_seat(to.seat?)?, to.drive?, to));
        let (seat, id, to) = to.and_then(read).ok_or_else(unreadable)?;
        let votes = to.votes;
        // An older release names none.
        if votes && (1..host.roster().of(seat).membership.as_u64()).contains(&to.membership) {
            let why = "its set has admitted a drive of which this node has not heard";
            return Err(refusal(&Error::Offline(why.into())));
        }
        let drive = host.drive(seat).ok_or_else(|| {
            let (pool, set, place) = seat;
            let why = format!("no drive at pool {pool}, set {set}, place {place} yet");
            refusal(&Error::Offline(why.into()))
        })?;
        let id = id.into();
        let seated = Self { drive, id, votes };
        seated.check()?;
        Ok(seated)
    }

    /// Refuses if another drive sits there, or one whose answer is no vote and would be taken for
    /// one. To be asked again once there is an answer: the drive may have left its seat before it
    /// was asked.
    pub(crate) fn check(&self) -> Result<(), Refused> {
        let offline = |why: &str| Err(refusal(&Error::Offline(why.into())));
        if self.drive.identity().drive != self.id {
            return offline("another drive has its seat");
        }
        if self.votes && self.drive.status() == Status::Joining {
            return offline("it joins, and does not vote");
        }
        Ok(())
    }
}

/// A message that this release cannot read. Nothing is done.
pub(crate) fn unreadable() -> Refused {
    Refused::failed_precondition("a message of another release")
}

pub(crate) fn register_of(bytes: &bytes::Bytes) -> Result<Arc<Register>, Refused> {
    codec::read_register(bytes).ok_or_else(unreadable)
}

type Answering = Pin<Box<dyn Future<Output = Vec<wire::Answer>> + Send>>;

/// The answers to what a node asks, as many in a message as there are by then.
pub(crate) struct Interview {
    session: Session,
    questions: Streaming<wire::Questions>,
    /// Whether nothing more is asked.
    ended: bool,
    under_way: FuturesUnordered<Answering>,
    holding: Holding,
    /// Answers that are not sent yet, and for how long more others may join them.
    ready: Vec<wire::Answer>,
    held: Option<Pin<Box<Sleep>>>,
}

impl Interview {
    pub(crate) fn new(session: Session, questions: Streaming<wire::Questions>) -> Self {
        Self {
            session,
            questions,
            ended: false,
            under_way: FuturesUnordered::new(),
            holding: Holding::default(),
            ready: Vec::new(),
            held: None,
        }
    }

    /// Begins with what was asked meanwhile. Ready if there was something, or nothing will follow.
    fn poll_questions(&mut self, context: &mut Context<'_>) -> Poll<()> {
        if self.ended || self.under_way.len() >= UNDER_WAY_MAX {
            return Poll::Pending;
        }
        match ready!(Pin::new(&mut self.questions).poll_next(context)) {
            Some(Ok(message)) => {
                let Session { host, from } = &self.session;
                if message.frames > 0 {
                    self.holding.answer_by(host, *from, message.frames);
                }
                for question in message.questions {
                    self.begin(question);
                }
            }
            // Who asked is gone, and hears no answer.
            Some(Err(_)) | None => self.ended = true,
        }
        Poll::Ready(())
    }

    /// Files are held at once: what is asked next may take them away.
    fn begin(&mut self, question: wire::Question) {
        let number = question.number;
        match question.question {
            Some(Question::Hold(hold)) => self.holding.hold(&self.session.host, number, hold),
            Some(Question::Release(held)) => self.holding.release(held),
            Some(Question::Read(read)) => {
                let refused = self.holding.read(number, read).err();
                self.ready.extend(refused.map(|refused| wire::Answer {
                    number,
                    more: false,
                    answer: Some(Answer::Refusal(refused.into())),
                }));
            }
            _ => {
                let answer = answer(self.session.clone(), question);
                self.under_way.push(Box::pin(answer));
            }
        }
    }

    /// Whether to wait for others: the drives of a node are done with a commit soon after each other, and
    /// whoever asked needs most of them.
    fn holds_back(&mut self, context: &mut Context<'_>) -> bool {
        let is_commit = |answer: &wire::Answer| matches!(answer.answer, Some(Answer::Commit(_)));
        if self.under_way.is_empty() || !self.ready.iter().all(is_commit) {
            return false;
        }
        let held = self.held.get_or_insert_with(|| Box::pin(sleep(HELD_FOR)));
        held.as_mut().poll(context).is_pending()
    }
}

impl Stream for Interview {
    type Item = Result<wire::Answers, Refused>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        while self.poll_questions(context).is_ready() {}
        while let Poll::Ready(Some(answers)) = Pin::new(&mut self.under_way).poll_next(context) {
            self.ready.extend(answers);
        }
        if self.ready.is_empty() {
            return match self.ended && self.under_way.is_empty() {
                true => Poll::Ready(None),
                false => Poll::Pending,
            };
        }
        if self.holds_back(context) {
            return Poll::Pending;
        }
        self.held = None;
        let answers = together(&mut self.ready);
        Poll::Ready(Some(Ok(wire::Answers { answers })))
    }
}

async fn answer(session: Session, question: wire::Question) -> Vec<wire::Answer> {
    let (host, number) = (&session.host, question.number);
    let answers = match question.question {
        Some(Question::Commit(request)) => commit(host, request).await,
        Some(Question::Rows(request)) => rows(host, request).await,
        Some(Question::Settle(request)) => settle(host, request),
        Some(Question::Discard(request)) => discard(host, request).await,
        Some(Question::Call(request)) => {
            let answer = session.answer(request).await;
            answer.map(|answer| vec![Answer::Call(answer)])
        }
        Some(Question::Hold(_) | Question::Read(_) | Question::Release(_)) | None => {
            Err(unreadable())
        }
    };
    let answers = answers.unwrap_or_else(|refused| vec![Answer::Refusal(refused.into())]);
    let last = answers.len().saturating_sub(1);
    let answer = |(at, answer)| wire::Answer {
        number,
        more: at < last,
        answer: Some(answer),
    };
    answers.into_iter().enumerate().map(answer).collect()
}

type Said = Result<Vec<Answer>, Refused>;

async fn commit(host: &Host, request: Box<wire::CommitRequest>) -> Said {
    let seated = Seated::find(host, request.to)?;
    let read = |row: wire::Row| codec::read_row(codec::read_head(row.head.as_ref()?)?, row);
    let commit = Commit {
        fence: request
            .fence
            .and_then(codec::read_fence)
            .ok_or_else(unreadable)?,
        register: register_of(&request.register)?,
        row: request.row.and_then(read).ok_or_else(unreadable)?,
        inline: request.inline,
    };
    let settles = request.settles.as_ref().map(codec::read_settles);
    let settles = settles
        .map(|read| read.ok_or_else(unreadable))
        .transpose()?;
    let told = settles.is_some();
    if let Some(settles) = settles {
        seated.drive.settle(settles);
    }
    let committed = seated.drive.commit(commit).await;
    let committed = committed.map_err(|error| refusal(&error))?;
    seated.check()?;
    let peers = match told {
        true => codec::peers(&seated.drive.positions().1),
        false => Vec::new(),
    };
    let position = committed.position;
    Ok(vec![Answer::Commit(wire::CommitAnswer { position, peers })])
}

async fn rows(host: &Host, request: wire::RowsRequest) -> Said {
    let raise = request.raise.map(codec::read_fence);
    // A holder hears of an admission from the drive's fence, and then goes on.
    let by_fence = |to| wire::Addressee {
        membership: 0,
        ..to
    };
    let to = match raise {
        Some(_) => request.to.map(by_fence),
        None => request.to,
    };
    let seated = Seated::find(host, to)?;
    let slot = wire::Fence {
        slot: request.slot,
        epoch: 0,
    };
    let rows = seated.drive.rows(RowsRequest {
        raise: raise.map(|read| read.ok_or_else(unreadable)).transpose()?,
        slot: codec::read_fence(slot).ok_or_else(unreadable)?.slot,
        register: register_of(&request.register)?,
        want: codec::read_want(request.want).ok_or_else(unreadable)?,
    });
    let rows = rows.await.map_err(|error| refusal(&error))?;
    seated.check()?;
    Ok(pages::of_rows(rows).into_iter().map(Answer::Rows).collect())
}

fn settle(host: &Host, request: wire::SettleRequest) -> Said {
    let seated = Seated::find(host, request.to)?;
    let settles = request.settles.as_ref().and_then(codec::read_settles);
    seated.drive.settle(settles.ok_or_else(unreadable)?);
    Ok(vec![Answer::Done(true)])
}

async fn discard(host: &Host, request: wire::DiscardRequest) -> Said {
    let seated = Seated::find(host, request.to)?;
    let rows = request.rows.into_iter().map(codec::read_exact);
    let discarded = seated.drive.discard(Discard {
        fence: request
            .fence
            .and_then(codec::read_fence)
            .ok_or_else(unreadable)?,
        register: register_of(&request.register)?,
        rows: rows.collect::<Option<_>>().ok_or_else(unreadable)?,
        keep: codec::read_files(&request.keep).ok_or_else(unreadable)?,
    });
    discarded.await.map_err(|error| refusal(&error))?;
    seated.check()?;
    Ok(vec![Answer::Done(true)])
}

#[cfg(test)]
mod tests;
