//! The resources that one client connection holds.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use http::header::CONNECTION;
use iam::{Admission, RequestSlotFuture};
use parking_lot::Mutex;
use s3_types::{ErrorCode, S3Error};
use tokio::sync::{Notify, OwnedSemaphorePermit, oneshot};
use tokio::time::sleep;

use super::slots::{Priority, RequestSlot};
use super::table::{Class, Position};
use super::{AdmissionControl, Limit, SHARED_MEMORY};

/// Memory that a request may use without a charge. The connection limit bounds the sum.
pub(super) const UNCHARGED_MEMORY: usize = 128 << 10;
/// How long a request has to authenticate after an eviction warning.
const WARNING_PERIOD: Duration = Duration::from_millis(10);

/// A client connection, as admission control tracks it.
#[derive(Debug)]
pub struct Connection {
    control: Arc<AdmissionControl>,
    evicted: Arc<Notify>,
    /// Lock order: this, then the table or the slots.
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    position: Position,
    /// The current request, or the last one.
    request: Request,
    reservations: Vec<Reservation>,
    /// If a complete response is still buffered: how many reservations belong to ended requests.
    unwritten: Option<usize>,
}

#[derive(Debug, Default)]
struct Request {
    is_active: bool,
    is_authenticated: bool,
    has_slot: bool,
    memory: usize,
    eviction_warning: Option<oneshot::Sender<()>>,
}

#[derive(Debug)]
enum Reservation {
    RequestSlot(RequestSlot),
    Memory(OwnedSemaphorePermit),
    Permit(OwnedSemaphorePermit),
}

impl Connection {
    /// Registers a new, unauthenticated connection.
    pub(crate) fn open(control: &Arc<AdmissionControl>, address: IpAddr) -> Arc<Self> {
        let evicted = Arc::new(Notify::new());
        let position = control.table.lock().insert(address, Arc::clone(&evicted));
        Arc::new(Self {
            control: Arc::clone(control),
            evicted,
            state: Mutex::new(State {
                position,
                request: Request::default(),
                reservations: Vec::new(),
                unwritten: None,
            }),
        })
    }

    /// Completes when the connection must close to make room for another.
    ///
    /// Poll the connection itself first: a request that has already arrived can still save it.
    pub(crate) async fn wait_for_eviction(&self) {
        loop {
            self.evicted.notified().await;
            let warning = self.state.lock().request.eviction_warning.take();
            if warning.is_some_and(|warning| warning.send(()).is_ok()) {
                sleep(WARNING_PERIOD).await;
            }
            let position = self.state.lock().position;
            let confirmed = self.control.table.lock().confirm_eviction(position);
            if let Some(limit) = confirmed {
                return self.control.record_rejection(limit);
            }
        }
    }

    /// Starts a request. It inherits nothing: a proxy sends many callers' requests on one
    /// connection.
    pub(crate) fn begin_request(&self) {
        let mut state = self.state.lock();
        state.request = Request {
            is_active: true,
            ..Request::default()
        };
        self.reclassify(&mut state, Class::Unauthenticated);
    }

    /// Records that the HTTP layer has buffered the end of the response.
    pub(crate) fn end_request(&self) {
        let mut state = self.state.lock();
        state.request.is_active = false;
        state.unwritten = Some(state.reservations.len());
    }

    /// Releases the reservations of ended requests, once the write buffer is empty.
    pub(crate) fn release_written(&self) {
        let mut state = self.state.lock();
        let Some(count) = state.unwritten.take() else {
            return;
        };
        state.reservations.drain(..count);
        if !state.request.is_active {
            let class = match state.request.is_authenticated {
                true => Class::Idle,
                false => Class::Unauthenticated,
            };
            self.reclassify(&mut state, class);
        }
    }

    /// Releases everything. Background work of a request may keep `self` alive for longer.
    pub(crate) fn close(&self) {
        let mut state = self.state.lock();
        state.unwritten = None;
        state.reservations.clear();
        self.control.table.lock().remove(state.position);
    }

    fn reclassify(&self, state: &mut State, class: Class) {
        let mut table = self.control.table.lock();
        table.reclassify(&mut state.position, class);
    }

    fn reject(&self, limit: Limit) -> S3Error {
        self.control.record_rejection(limit);
        S3Error::from(ErrorCode::SlowDown).with_header(CONNECTION, "close")
    }
}

impl Admission for Connection {
    fn mark_authenticated(&self) {
        let mut state = self.state.lock();
        state.request.is_authenticated = true;
        self.reclassify(&mut state, Class::Authenticated);
    }

    fn acquire_request_slot(&self) -> RequestSlotFuture<'_> {
        Box::pin(async move {
            let (priority, limit) = match &self.state.lock().request {
                request if request.has_slot => return Ok(false),
                request if request.is_authenticated => (Priority::Authenticated, Limit::Requests),
                _ => (Priority::Unauthenticated, Limit::UnauthenticatedRequests),
            };
            let acquired = self.control.slots.acquire(priority).await;
            let (slot, has_waited) = acquired.ok_or_else(|| self.reject(limit))?;
            let mut state = self.state.lock();
            state.request.has_slot = true;
            state.reservations.push(Reservation::RequestSlot(slot));
            if priority == Priority::Unauthenticated {
                self.reclassify(&mut state, Class::Anonymous);
            }
            Ok(has_waited)
        })
    }

    fn reserve_memory(&self, bytes: usize) -> Result<(), S3Error> {
        let mut state = self.state.lock();
        if state.request.is_authenticated {
            return Ok(());
        }
        // The cap lets an oversized request succeed when it is the only one.
        let charge = |memory: usize| memory.saturating_sub(UNCHARGED_MEMORY).min(SHARED_MEMORY);
        let memory = state.request.memory.saturating_add(bytes);
        let more = charge(memory) - charge(state.request.memory);
        if more > 0 {
            let more = u32::try_from(more).unwrap_or(u32::MAX);
            let permit = Arc::clone(&self.control.memory).try_acquire_many_owned(more);
            let permit = permit.map_err(|_| self.reject(Limit::UnauthenticatedMemory))?;
            // Merging keeps a body that arrives in tiny pieces from growing the list.
            let is_pipelined = state.unwritten.is_some();
            match state.reservations.last_mut() {
                Some(Reservation::Memory(held)) if !is_pipelined => held.merge(permit),
                _ => state.reservations.push(Reservation::Memory(permit)),
            }
        }
        state.request.memory = memory;
        Ok(())
    }

    fn hold(&self, permit: OwnedSemaphorePermit) {
        let mut state = self.state.lock();
        state.reservations.push(Reservation::Permit(permit));
    }

    fn eviction_warning(&self) -> oneshot::Receiver<()> {
        let (sender, receiver) = oneshot::channel();
        self.state.lock().request.eviction_warning = Some(sender);
        receiver
    }

    fn has_other_requests(&self) -> bool {
        let [all, _] = self.control.slots.occupancy();
        all.used > 1
    }

    fn is_contended(&self) -> bool {
        let state = self.state.lock();
        state.reservations.iter().any(|held| match held {
            Reservation::RequestSlot(slot) => slot.is_contended(),
            Reservation::Memory(_) => self.control.memory.available_permits() < SHARED_MEMORY / 2,
            Reservation::Permit(permit) => permit.semaphore().available_permits() == 0,
        })
    }
}
