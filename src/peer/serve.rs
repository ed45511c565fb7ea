//! One other node's requests.

use std::pin::Pin;
use std::sync::Arc;

use drive::{Drive, Scan};
use futures_util::stream::{self, Stream};
use hyper::body::Incoming;
use tonic::body::Body;
use tonic::{Request, Response, Status as Refused, Streaming};
use tracing::{Instrument, Span};
use types::{NodeId, RequestId};

use crate::answering::{Interview, Seated, register_of, unreadable};
use crate::bulk::{self, Messages};
use crate::codec;
use crate::fault::refusal;
use crate::host::{Host, SeatId, Service};
use crate::pages;
use crate::wire;
use crate::wire::node_server::Node;
use crate::wire::stage_request::Step;

/// An answer, or the request that is for others.
type Bulk = Result<http::Response<Body>, http::Request<Incoming>>;
type Answered<T> = Result<Response<T>, Refused>;
type Several<T> = Pin<Box<dyn Stream<Item = Result<T, Refused>> + Send>>;

/// What one connection may ask of the host.
#[derive(Clone)]
pub(crate) struct Session {
    pub(crate) host: Arc<Host>,
    pub(crate) from: NodeId,
}

impl Session {
    /// Has a service of the node answer.
    pub(crate) async fn answer(
        &self,
        call: wire::CallRequest,
    ) -> Result<wire::CallAnswer, Refused> {
        let wire::CallRequest {
            service,
            body,
            cause,
        } = call;
        let service = Service::from_number(service)
            .ok_or_else(|| Refused::failed_precondition(format!("no service {service}")))?;
        let answers = self.host.service(service);
        let answers = answers.ok_or_else(|| Refused::failed_precondition("starting"))?;
        let span = cause.map_or_else(Span::none, |cause| answers.span(RequestId::new(cause)));
        // In a task of its own: a caller that gives up resets the stream, and what was begun must not
        // end half-way.
        let answer = tokio::spawn(answers.answer(self.from, body).instrument(span)).await;
        let answer = answer.map_err(|error| Refused::internal(error.to_string()))?;
        let body = answer.map_err(|refusal| Refused::failed_precondition(refusal.0))?;
        Ok(wire::CallAnswer { body })
    }

    /// Answers what concerns the bytes of shards. Gives back the rest.
    pub(crate) async fn bulk(&self, request: http::Request<Incoming>) -> Bulk {
        match request.uri().path() {
            bulk::FRAMES => Ok(bulk::answer(self.host.streams.begin(self.from))),
            bulk::STAGE => match self.stage(Messages::new(request.into_body())).await {
                Ok(staged) => Ok(bulk::answer(stream::iter([staged]))),
                Err(refused) => Ok(refused.into_http()),
            },
            _ => Err(request),
        }
    }

    async fn stage(
        &self,
        mut steps: Messages<wire::StageRequest>,
    ) -> Result<wire::StageAnswer, Refused> {
        let Some(Step::Begin(begin)) = steps.next().await?.and_then(|first| first.step) else {
            return Err(unreadable());
        };
        let _staging = self.host.staging.subscribe();
        let seated = Seated::find(&self.host, begin.to)?;
        let data = begin.data.ok_or_else(unreadable)?.into();
        let stage = seated.drive.stage(data, register_of(&begin.register)?);
        let mut stage = stage.await.map_err(|error| refusal(&error))?;
        while let Some(step) = steps.next().await? {
            match step.step {
                Some(Step::Frames(frames)) => {
                    let appended = stage.append(frames).await;
                    appended.map_err(|error| refusal(&error))?;
                }
                Some(Step::Finish(_)) => {
                    let staged = stage.finish().await.map_err(|error| refusal(&error))?;
                    seated.check()?;
                    return Ok(wire::StageAnswer {
                        data: Some(staged.data.to_bytes().into()),
                        len: staged.len,
                    });
                }
                Some(Step::Begin(_)) | None => return Err(unreadable()),
            }
        }
        Err(Refused::cancelled("given up"))
    }
}

fn several<T: Send + 'static>(messages: Vec<T>) -> Answered<Several<T>> {
    let messages = stream::iter(messages.into_iter().map(Ok));
    Ok(Response::new(Box::pin(messages)))
}

#[tonic::async_trait]
impl Node for Session {
    async fn call(&self, request: Request<wire::CallRequest>) -> Answered<wire::CallAnswer> {
        self.answer(request.into_inner()).await.map(Response::new)
    }

    async fn tell(
        &self,
        request: Request<Streaming<wire::CallRequest>>,
    ) -> Answered<wire::CallAnswer> {
        let mut told = request.into_inner();
        while let Some(message) = told.message().await? {
            // Nobody listens for a refusal either.
            let _ = self.answer(message).await;
        }
        Ok(Response::new(wire::CallAnswer::default()))
    }

    async fn drives(&self, _: Request<wire::DrivesRequest>) -> Answered<wire::DrivesAnswer> {
        let state = |(seat, drive): (SeatId, Arc<dyn Drive>)| {
            // The status last: a drive that took the seat in between is no voter by what is told.
            let (position, peers) = drive.positions();
            let identity = drive.identity();
            let (status, why) = codec::status(self.host.status_of(&*drive));
            wire::DriveState {
                seat: Some(seat.into()),
                deployment: Some(identity.deployment.to_bytes().into()),
                drive: Some(identity.drive.to_bytes().into()),
                status: status.into(),
                why,
                position,
                peers: codec::peers(&peers),
            }
        };
        let drives = self.host.drives().into_iter().map(state).collect();
        Ok(Response::new(wire::DrivesAnswer { drives }))
    }

    type AskStream = Interview;

    async fn ask(&self, request: Request<Streaming<wire::Questions>>) -> Answered<Interview> {
        let interview = Interview::new(self.clone(), request.into_inner());
        Ok(Response::new(interview))
    }

    type ScanStream = Several<wire::ScanAnswer>;

    async fn scan(&self, request: Request<wire::ScanRequest>) -> Answered<Self::ScanStream> {
        let request = request.into_inner();
        let seated = Seated::find(&self.host, request.to)?;
        let page = seated.drive.scan(Scan {
            start: request.start.into(),
            prefix: request.prefix.into(),
            delimiter: request.delimiter.map(|bytes| bytes[..].into()),
            want: codec::read_want(request.want).ok_or_else(unreadable)?,
            rows_max: usize::try_from(request.rows_max).map_err(|_| unreadable())?,
        });
        let page = page.await.map_err(|error| refusal(&error))?;
        seated.check()?;
        several(pages::of_scan(page))
    }
}
