//! Small requests to one node. They travel together: a message takes along what waits by
//! the time that it is sent, so that a request costs little when there are many.

use std::collections::HashMap;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::stream::{self, Stream};
use futures_util::task::AtomicWaker;
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tonic::Status;

use crate::bulk;
use crate::line::{Client, Line, Unsent, Wire};
use crate::wire;
use crate::wire::answer::Answer;
use crate::wire::question::Question;

/// What travels together is no longer than that, unless it is one by itself.
const TOGETHER_LEN: usize = 1 << 20;
/// Requests at once, those included that nobody waits for any more.
const ASKED_MAX: usize = 16 << 10;

/// What a request is answered with, in one piece or several.
type Answered = Result<Vec<Answer>, Status>;

/// The conversation with a node, begun anew when it broke off.
#[derive(Default)]
pub(crate) struct Talk(Mutex<Option<Arc<Conversation>>>);

impl Drop for Talk {
    fn drop(&mut self) {
        if let Some(conversation) = self.0.get_mut().take() {
            conversation.end(&Status::cancelled("the node is forgotten"));
        }
    }
}

impl Talk {
    /// The conversation that goes on, or a new one. That waits for connections that are being made, and
    /// for no others.
    pub(crate) fn going(&self, calls: &Line, reads: &Line) -> Arc<Conversation> {
        let mut going = self.0.lock();
        if let Some(going) = going.as_ref().filter(|going| !going.has_ended()) {
            return Arc::clone(going);
        }
        let new = Arc::new(Conversation::default());
        tokio::spawn(converse(calls.client(), reads.wire(), Arc::clone(&new)));
        *going = Some(Arc::clone(&new));
        new
    }

    /// Sends what waits for something to travel with.
    pub(crate) fn flush(&self) {
        if let Some(going) = &*self.0.lock() {
            going.sender.wake();
        }
    }
}

pub(crate) fn not_sent(unsent: Unsent) -> Status {
    Status::from_error(Box::new(unsent))
}

/// Questions and who waits for their answers.
#[derive(Default)]
pub(crate) struct Conversation {
    open: Mutex<Open>,
    /// The message that is to be sent next.
    sender: AtomicWaker,
}

#[derive(Default)]
struct Open {
    last: u64,
    waiting: Vec<wire::Question>,
    asked: HashMap<u64, Asker>,
    ended: bool,
}

struct Asker {
    answer: oneshot::Sender<Answered>,
    pieces: Vec<Answer>,
}

impl Conversation {
    pub(crate) fn has_ended(&self) -> bool {
        self.open.lock().ended
    }

    /// Asks one thing.
    pub(crate) async fn ask(&self, question: Question) -> Answered {
        let (answer, answered) = oneshot::channel();
        let pieces = Vec::new();
        self.put(question, Some(Asker { answer, pieces }))?;
        // Who ends the conversation tells everybody first.
        let late = |_| Err(Status::cancelled("the conversation ended"));
        answered.await.unwrap_or_else(late)
    }

    /// Tells one thing that is not answered; returns its number.
    pub(crate) fn tell(&self, question: Question) -> Result<u64, Status> {
        self.put(question, None)
    }

    fn put(&self, question: Question, asker: Option<Asker>) -> Result<u64, Status> {
        let mut open = self.open.lock();
        if open.ended || open.asked.len() >= ASKED_MAX {
            return Err(not_sent(Unsent("the node is not heard now".into())));
        }
        // None has 0, which releases carry: one that was not sent must not speak for a question that was.
        open.last += 1;
        let number = open.last;
        open.asked.extend(asker.map(|asker| (number, asker)));
        let question = Some(question);
        open.waiting.push(wire::Question { number, question });
        drop(open);
        self.sender.wake();
        Ok(number)
    }

    /// Releases what was held by that number. There is no hurry: it travels with what is asked next.
    pub(crate) fn release(&self, held: u64) {
        let mut open = self.open.lock();
        if !open.ended {
            let question = Some(Question::Release(held));
            open.waiting.push(wire::Question {
                number: 0,
                question,
            });
        }
    }

    fn hear(&self, answers: impl IntoIterator<Item = wire::Answer>) {
        let mut open = self.open.lock();
        let mut done = Vec::new();
        for answer in answers {
            let number = answer.number;
            let refused = match answer.answer {
                Some(Answer::Refusal(refusal)) => Some(refusal.into()),
                Some(piece) => {
                    if let Some(asker) = open.asked.get_mut(&number) {
                        asker.pieces.push(piece);
                    }
                    if answer.more {
                        continue;
                    }
                    None
                }
                None => Some(Status::failed_precondition("an answer of another release")),
            };
            let asker = open.asked.remove(&number);
            done.extend(asker.map(|asker| (asker, refused)));
        }
        drop(open);
        for (asker, refused) in done {
            let answer = refused.map_or(Ok(asker.pieces), Err);
            // Who gave up wants no answer.
            let _ = asker.answer.send(answer);
        }
    }

    /// Tells all who wait, and most of all those whose question was never sent.
    fn end(&self, why: &Status) {
        let mut open = self.open.lock();
        open.ended = true;
        let (waiting, mut asked) = (
            std::mem::take(&mut open.waiting),
            std::mem::take(&mut open.asked),
        );
        drop(open);
        self.sender.wake();
        for question in waiting {
            if let Some(asker) = asked.remove(&question.number) {
                let why = Unsent(why.message().into());
                let _ = asker.answer.send(Err(not_sent(why)));
            }
        }
        for asker in asked.into_values() {
            let why = Status::new(why.code(), why.message());
            let _ = asker.answer.send(Err(why));
        }
    }
}

async fn converse(
    calls: impl Future<Output = Result<Client, Unsent>>,
    reads: impl Future<Output = Result<Wire, Unsent>>,
    conversation: Arc<Conversation>,
) {
    let talked = async {
        let reads = reads.await.map_err(not_sent)?;
        let which = stream::iter([wire::FramesRequest {}]);
        let mut frames = bulk::ask::<_, wire::Answer>(reads, bulk::FRAMES, which).await?;
        let questions = Questions {
            conversation: Arc::clone(&conversation),
            frames: frames.next().await?.map_or(0, |first| first.number),
        };
        let mut calls = calls.await.map_err(not_sent)?;
        let mut answers = calls.ask(questions).await?.into_inner();
        // Side by side: frames take a while to read. The end of one is the end of both.
        let mut hearing = JoinSet::new();
        let hearer = Arc::clone(&conversation);
        hearing.spawn(async move {
            while let Some(answers) = answers.message().await? {
                hearer.hear(answers.answers);
            }
            Ok(())
        });
        let hearer = Arc::clone(&conversation);
        hearing.spawn(async move {
            while let Some(answer) = frames.next().await? {
                hearer.hear([answer]);
            }
            Ok(())
        });
        let ended = hearing.join_next().await.and_then(Result::ok);
        ended.unwrap_or_else(|| Err(Status::cancelled("nobody hears the answers")))
    };
    let ended: Result<(), Status> = talked.await;
    let by_node = || Status::cancelled("the node ended the conversation");
    conversation.end(&ended.err().unwrap_or_else(by_node));
}

/// Takes as many from the front as one message may carry.
pub(crate) fn together<M: Message>(waiting: &mut Vec<M>) -> Vec<M> {
    let mut len = 0;
    let fits = waiting.iter().take_while(|message| {
        let first = len == 0;
        len += message.encoded_len();
        first || len <= TOGETHER_LEN
    });
    let rest = waiting.split_off(fits.count());
    std::mem::replace(waiting, rest)
}

/// What is asked, as messages.
struct Questions {
    conversation: Arc<Conversation>,
    /// The stream by which frames come, until it was named.
    frames: u64,
}

impl Stream for Questions {
    type Item = wire::Questions;

    fn poll_next(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<wire::Questions>> {
        self.conversation.sender.register(context.waker());
        let mut open = self.conversation.open.lock();
        if open.waiting.is_empty() {
            return match open.ended {
                true => Poll::Ready(None),
                false => Poll::Pending,
            };
        }
        let questions = together(&mut open.waiting);
        drop(open);
        let frames = std::mem::take(&mut self.frames);
        Poll::Ready(Some(wire::Questions { questions, frames }))
    }
}

impl From<Status> for wire::Refusal {
    fn from(status: Status) -> Self {
        Self {
            code: i32::from(status.code()).try_into().unwrap_or(0),
            message: status.message().to_owned(),
            details: status.details().to_vec().into(),
        }
    }
}

impl From<wire::Refusal> for Status {
    fn from(refusal: wire::Refusal) -> Self {
        let code = i32::try_from(refusal.code).unwrap_or(0);
        Self::with_details(code.into(), refusal.message, refusal.details)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;
    use crate::line::unsent;

    /// An errand that surely was not sent is sent again (rule 9).
    #[test]
    fn a_question_that_was_sent_is_never_called_unsent() {
        let conversation = Conversation::default();
        let mut asked = Box::pin(conversation.ask(Question::Release(1)));
        assert!((&mut asked).now_or_never().is_none());
        assert_eq!(together(&mut conversation.open.lock().waiting).len(), 1);
        conversation.release(2);
        conversation.end(&Status::unavailable("cut"));
        let why = asked.now_or_never().unwrap().unwrap_err();
        assert!(unsent(&why).is_none(), "{why}");
    }
}
