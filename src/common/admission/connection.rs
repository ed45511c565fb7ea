//! The resources that one client connection holds.

mod download;
mod task;

use std::future::poll_fn;
use std::net::IpAddr;
use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::task::Poll;
use std::time::Duration;

use admin_types::tenants::{CallerClass, RateLimits, Scope, Subject};
use bytes::Bytes;
use http::header::{CONNECTION, RETRY_AFTER};
use http::request::Parts;
use parking_lot::Mutex;
use s3_types::{ErrorCode, S3Error};
use support::IoOwner;
use tokio::sync::{Notify, OwnedSemaphorePermit, oneshot};
use tokio::time::{Instant, sleep};

pub use self::download::{Buffering, DOWNLOAD_PIECE_LEN};
use self::download::{Download, Pace};
use self::task::CredentialCheck;
use crate::table::{Class, Position};
use crate::{Account, AdmissionControl, Limit, Permit, Resource, Traffic};

/// Memory that a request may use without a charge. The connection limit bounds the sum.
pub(crate) const UNCHARGED_MEMORY: usize = 128 << 10;
/// How long a request has to authenticate after an eviction warning.
const WARNING_PERIOD: Duration = Duration::from_millis(10);
/// How long a proposal stays charged after its client has disconnected. Raft still processes it.
const CANCELLED_PROPOSAL_LINGER: Duration = Duration::from_secs(1);
/// Under contention, a proposal stays charged for this many times as long as it took.
const PROPOSAL_PAUSE_FACTOR: u32 = 4;

/// A client connection, as admission control tracks it.
///
/// Every request starts as anonymous. The methods that acquire something fail with `SlowDown` if
/// the request's account has used its share.
#[derive(Debug)]
pub struct Connection {
    control: Arc<AdmissionControl>,
    evicted: Arc<Notify>,
    /// Lock order: this, then the table, a pool or the meters.
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    position: Position,
    /// The current request, or the last one.
    request: Request,
    reservations: Vec<Arc<Permit>>,
    /// If a complete response is still buffered: how many reservations belong to ended requests.
    unwritten: Option<usize>,
    /// Held while a download is buffered, and then until its data has been written.
    download_buffers: Option<Permit>,
    pace: Pace,
}

#[derive(Debug, Default)]
struct Request {
    is_active: bool,
    is_authenticated: bool,
    has_slot: bool,
    has_response: bool,
    is_counted: bool,
    account: Account,
    traffic: Option<Arc<Traffic>>,
    credential: Option<CredentialCheck>,
    /// The place in the account's window, and when the request took it.
    window: Option<(OwnedSemaphorePermit, Instant)>,
    /// The error of the credential check, and when it first failed.
    revoked: Option<(S3Error, Instant)>,
    /// The bytes that the request buffers.
    memory: usize,
    eviction_warning: Option<oneshot::Sender<()>>,
    download: Option<Download>,
}

impl Request {
    fn is_unbuffered(&self) -> bool {
        self.download.is_some_and(|download| !download.is_buffered)
    }
}

/// A change of the cluster state that is charged to an account.
#[derive(Debug)]
pub struct Proposal<'a> {
    connection: &'a Connection,
    permit: Permit,
    started: Instant,
}

impl Proposal<'_> {
    /// Ends the charge. Raft works outside of turns, so under contention a tenant must pause first.
    pub fn finish(self) {
        let is_tenant = self.connection.account().class != CallerClass::Administrator;
        if is_tenant && self.connection.control.contention.observe(None) {
            let pause = self.started.elapsed() * PROPOSAL_PAUSE_FACTOR;
            drop(
                self.permit
                    .with_linger(pause.min(CANCELLED_PROPOSAL_LINGER)),
            );
        } else {
            self.permit.release();
        }
    }
}

impl Connection {
    /// Registers a new, unauthenticated connection.
    pub fn open(control: &Arc<AdmissionControl>, address: IpAddr) -> Arc<Self> {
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
                download_buffers: None,
                pace: Pace::default(),
            }),
        })
    }

    /// Returns the connection that the listener attaches to every request.
    ///
    /// # Errors
    ///
    /// `InternalError` if the request did not come through the listener.
    pub fn of(head: &Parts) -> Result<&Arc<Self>, S3Error> {
        head.extensions
            .get()
            .ok_or_else(|| ErrorCode::InternalError.into())
    }

    /// Completes when the connection must close to make room for another.
    ///
    /// Poll the connection itself first: a request that has already arrived can still save it.
    pub async fn wait_for_eviction(&self) {
        loop {
            self.evicted.notified().await;
            let warning = self.state.lock().request.eviction_warning.take();
            if warning.is_some_and(|warning| warning.send(()).is_ok()) {
                sleep(WARNING_PERIOD).await;
            }
            let position = self.state.lock().position;
            let confirmed = self.control.table.lock().confirm_eviction(position);
            if let Some(limit) = confirmed {
                return self.control.record_rejection(limit, &self.account());
            }
        }
    }

    /// Starts a request. It inherits nothing: a proxy sends many callers' requests on one
    /// connection.
    pub fn begin_request(&self) {
        IoOwner::NODE.make_current();
        let mut state = self.state.lock();
        state.request = Request {
            is_active: true,
            ..Request::default()
        };
        self.reclassify(&mut state, Class::Unauthenticated);
    }

    /// Records that the handler has returned the head of the response.
    pub fn begin_response(&self) {
        let request = &mut self.state.lock().request;
        request.has_response = true;
        request.window = None;
    }

    /// Records that the HTTP layer has buffered the end of the response.
    pub fn end_request(&self) {
        let mut state = self.state.lock();
        state.request.is_active = false;
        state.request.traffic = None;
        state.request.credential = None;
        state.request.window = None;
        state.request.download = None;
        state.unwritten = Some(state.reservations.len());
    }

    /// Releases the reservations of ended requests, once the write buffer is empty.
    pub fn release_written(&self) {
        let mut state = self.state.lock();
        if state.request.download.is_none() || state.request.is_unbuffered() {
            state.download_buffers = None;
        }
        let Some(count) = state.unwritten.take() else {
            return;
        };
        state.reservations.drain(..count);
        if !state.request.is_active {
            let class = if state.request.is_authenticated {
                Class::Idle
            } else {
                Class::Unauthenticated
            };
            self.reclassify(&mut state, class);
        }
    }

    /// Releases everything. Background work of a request may keep `self` alive for longer.
    pub fn close(&self) {
        let mut state = self.state.lock();
        state.unwritten = None;
        state.reservations.clear();
        state.download_buffers = None;
        self.control.table.lock().remove(state.position);
    }

    fn reclassify(&self, state: &mut State, class: Class) {
        let mut table = self.control.table.lock();
        table.reclassify(&mut state.position, class);
    }

    /// Exempts the connection from the limit on unauthenticated ones, for the current request.
    ///
    /// Call this only after a credential has been verified.
    pub fn mark_authenticated(&self) {
        let mut state = self.state.lock();
        state.request.is_authenticated = true;
        self.reclassify(&mut state, Class::Authenticated);
    }

    /// Returns a signal that the connection is about to be evicted.
    ///
    /// A request that is waiting for it gets a moment to authenticate, which saves the connection.
    pub fn eviction_warning(&self) -> oneshot::Receiver<()> {
        let (sender, receiver) = oneshot::channel();
        self.state.lock().request.eviction_warning = Some(sender);
        receiver
    }

    /// Charges the rest of the request to the account of its verified caller.
    pub async fn identify(&self, account: Account, limits: &RateLimits) -> Result<(), S3Error> {
        let class = account.class;
        IoOwner::of_account(class as u8, &account.user).make_current();
        {
            let request = &mut self.state.lock().request;
            // One request to the console can make many API calls.
            if request.traffic.is_some() && request.account == account {
                return Ok(());
            }
            let subject = Subject {
                scope: Scope::User,
                name: account.user.to_string(),
                class,
            };
            request.traffic = Some(Arc::new(Traffic {
                user: self.control.meters().get(subject, limits),
                bucket: OnceLock::new(),
                has_progressed: true.into(),
                _node_count: self.control.contention.count_request(),
            }));
            request.account = account;
        }
        if class != CallerClass::Anonymous {
            self.hold(self.try_acquire(Resource::ActiveConnections, 1)?);
            self.mark_authenticated();
        }
        self.yield_for_turn().await;
        Ok(())
    }

    /// Returns the account of the current request.
    pub fn account(&self) -> Account {
        self.state.lock().request.account.clone()
    }

    /// Returns the meters of the current request, once its caller is identified.
    pub fn traffic(&self) -> Option<Arc<Traffic>> {
        self.state.lock().request.traffic.clone()
    }

    /// Counts the request against the rate limit of its user, unless it has been counted.
    pub fn charge_user(&self) -> Result<(), S3Error> {
        let is_counted = std::mem::replace(&mut self.state.lock().request.is_counted, true);
        match self.traffic() {
            Some(traffic) if !is_counted && !traffic.user.try_admit() => {
                Err(self.reject(Limit::UserRate))
            }
            _ => Ok(()),
        }
    }

    /// Counts the request against the rate limit of a bucket, unless it has been counted.
    ///
    /// Call this only after authorization, so that outsiders cannot use up the limit.
    pub fn charge_bucket(&self, name: &str, limits: &RateLimits) -> Result<(), S3Error> {
        let Some(traffic) = self
            .traffic()
            .filter(|traffic| traffic.bucket.get().is_none())
        else {
            return Ok(());
        };
        let is_public = self.state.lock().request.account.class.is_public();
        let subject = Subject {
            scope: Scope::Bucket,
            name: name.to_owned(),
            class: if is_public {
                CallerClass::Link
            } else {
                CallerClass::User
            },
        };
        let meter = self.control.meters().get(subject, limits);
        if !meter.try_admit() {
            meter.record_rejection();
            return Err(self.reject(Limit::BucketRate));
        }
        traffic.bucket.get_or_init(|| meter);
        self.control.contention.observe(Some(&traffic.user.turns));
        Ok(())
    }

    /// Waits for a resource, until its deadline.
    pub async fn acquire(&self, resource: Resource, amount: usize) -> Result<Permit, S3Error> {
        let permit = self
            .control
            .pool(resource)
            .acquire(&self.account(), amount)
            .await;
        permit.ok_or_else(|| self.reject_for(resource))
    }

    /// Acquires a resource without waiting.
    pub fn try_acquire(&self, resource: Resource, amount: usize) -> Result<Permit, S3Error> {
        let permit = self
            .control
            .pool(resource)
            .try_acquire(&self.account(), amount);
        permit.ok_or_else(|| self.reject_for(resource))
    }

    /// Keeps a permit until the response has been written, or the connection closes.
    pub fn hold(&self, permit: impl Into<Arc<Permit>>) {
        self.state.lock().reservations.push(permit.into());
    }

    /// Keeps what the request holds charged until `work` ends, even if the client disconnects.
    pub fn keep_charged<F: Future>(&self, work: F) -> impl Future<Output = F::Output> + use<F> {
        let reservations = self.state.lock().reservations.clone();
        IoOwner::current().scope(async move {
            let _reservations = reservations;
            work.await
        })
    }

    /// Waits for an S3 request slot and holds it, unless the request already has one.
    ///
    /// Returns whether it had to wait. The caller must then authenticate the request again.
    pub async fn acquire_request_slot(&self) -> Result<bool, S3Error> {
        if self.state.lock().request.has_slot {
            return Ok(false);
        }
        let slot = self.wait_for_request_slot().await?;
        {
            let mut state = self.state.lock();
            if !state.request.is_authenticated {
                self.reclassify(&mut state, Class::Anonymous);
            }
        }
        let has_waited = self.enter_window().await || slot.has_waited();
        let mut state = self.state.lock();
        state.request.has_slot = true;
        state.reservations.push(slot.into());
        Ok(has_waited)
    }

    async fn wait_for_request_slot(&self) -> Result<Permit, S3Error> {
        let account = self.account();
        let slots = self.control.pool(Resource::Requests);
        // A download that has begun cannot report an error, so it waits for its next object.
        while self.is_download() {
            if let Some(slot) = slots.acquire(&account, 1).await {
                return Ok(slot);
            }
        }
        let mut slot = pin!(self.acquire(Resource::Requests, 1));
        if let Poll::Ready(slot) = poll_fn(|cx| Poll::Ready(slot.as_mut().poll(cx))).await {
            return slot;
        }
        self.wait_without_eviction(slot).await
    }

    /// Waits for the node. An anonymous request counts as active meanwhile if its account has room,
    /// so that a crowd of viewers is not evicted like connections that withhold their request.
    async fn wait_without_eviction<F: Future>(&self, wait: F) -> F::Output {
        let is_evictable = self.state.lock().position.class == Class::Unauthenticated;
        let connections = self.control.pool(Resource::ActiveConnections);
        let permit = is_evictable.then(|| connections.try_acquire(&self.account(), 1));
        let Some(_permit) = permit.flatten() else {
            return wait.await;
        };
        self.reclassify(&mut self.state.lock(), Class::Anonymous);
        let output = wait.await;
        self.reclassify(&mut self.state.lock(), Class::Unauthenticated);
        output
    }

    /// Waits for the memory of a request body, and holds it.
    pub async fn reserve_memory(&self, bytes: usize) -> Result<(), S3Error> {
        if bytes > UNCHARGED_MEMORY {
            self.hold(self.acquire(Resource::Memory, bytes).await?);
        }
        Ok(())
    }

    /// Holds additional memory. It does not wait, because growing requests could deadlock.
    pub fn try_reserve_memory(&self, bytes: usize) -> Result<(), S3Error> {
        // Rounding keeps many small additions from growing the list of permits.
        let charge_for = |memory: usize| {
            memory
                .saturating_sub(UNCHARGED_MEMORY)
                .next_multiple_of(UNCHARGED_MEMORY)
        };
        let memory = self.state.lock().request.memory;
        let charge = charge_for(memory + bytes) - charge_for(memory);
        if charge > 0 {
            self.hold(self.try_acquire(Resource::Memory, charge)?);
        }
        self.state.lock().request.memory += bytes;
        Ok(())
    }

    /// Charges the memory of a response body until the returned bytes are dropped.
    pub fn charge_response(&self, body: Bytes) -> Result<Bytes, S3Error> {
        match body.len().saturating_sub(UNCHARGED_MEMORY) {
            0 => Ok(body),
            charge => Ok(self.try_acquire(Resource::Memory, charge)?.attach_to(body)),
        }
    }

    /// Waits until the account may change the cluster state. The caller must then authorize the
    /// request again, and call [`Proposal::finish`] once the change is decided.
    pub async fn begin_proposal(&self) -> Result<Proposal<'_>, S3Error> {
        let permit = self.acquire(Resource::Proposals, 1).await?;
        Ok(Proposal {
            connection: self,
            permit: permit.with_linger(CANCELLED_PROPOSAL_LINGER),
            started: Instant::now(),
        })
    }

    /// Returns whether another request has a request slot. Call it while this one has its own.
    pub fn has_other_requests(&self) -> bool {
        let (used, _) = self
            .control
            .pool(Resource::Requests)
            .occupancy(CallerClass::Administrator);
        used > 1
    }

    /// Returns whether other requests need a resource that this one holds.
    ///
    /// A slow client is disconnected in that case.
    pub fn is_contended(&self) -> bool {
        self.state
            .lock()
            .reservations
            .iter()
            .any(|permit| permit.is_contended())
    }

    fn reject_for(&self, resource: Resource) -> S3Error {
        let public_part = Limit::public_part(resource).filter(|_| self.account().class.is_public());
        self.reject(public_part.unwrap_or(Limit::Share(resource)))
            .with_header(CONNECTION, "close")
    }

    fn reject(&self, limit: Limit) -> S3Error {
        self.control.record_rejection(limit, &self.account());
        if let Some(traffic) = self.traffic() {
            traffic.user.record_rejection();
        }
        let message = format!(
            "The limit `{}` is reached. Please reduce your request rate.",
            limit.name()
        );
        S3Error::new(ErrorCode::SlowDown, message).with_header(RETRY_AFTER, "1")
    }
}
