//! Traces the requests to local drives.

use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use bytes::Bytes;
use drive::{DriveFuture, ShardRead, ShardReader};
use server_host::clock_ms;
use types::Timestamp;

/// A finished request to a drive.
pub struct DriveCall {
    /// The operation, such as `storage.ReadShard`.
    pub name: &'static str,
    /// The path of the drive.
    pub drive: String,
    /// When the request started.
    pub time: Timestamp,
    /// How long it took.
    pub duration: Duration,
    /// Its error, if it failed.
    pub error: Option<String>,
}

/// Passes traced requests to their subscribers.
pub trait TraceSink: Send + Sync {
    /// Returns whether there are subscribers. Called for every request.
    fn is_enabled(&self) -> bool;

    /// Publishes a request.
    fn publish(&self, call: DriveCall);
}

/// The sink of a node's drives. It is set after they have been opened.
pub type DriveTraces = OnceLock<Box<dyn TraceSink>>;

/// Traces the requests to one drive.
#[derive(Clone)]
pub(crate) struct DriveTracer {
    traces: Arc<DriveTraces>,
    drive: String,
}

impl DriveTracer {
    /// Creates the tracer of the drive at `path`.
    pub(crate) fn new(traces: &Arc<DriveTraces>, path: &Path) -> Self {
        Self {
            traces: Arc::clone(traces),
            drive: path.display().to_string(),
        }
    }

    /// Returns whether there are subscribers.
    pub(crate) fn is_enabled(&self) -> bool {
        self.traces.get().is_some_and(|sink| sink.is_enabled())
    }

    /// Wraps `reply` so that it publishes an event when it completes.
    pub(crate) fn trace<T: 'static>(
        &self,
        name: &'static str,
        started: Instant,
        reply: DriveFuture<T>,
    ) -> DriveFuture<T> {
        let Self { traces, drive } = self.clone();
        let time = Timestamp::from_millis(clock_ms());
        Box::pin(async move {
            let response = reply.await;
            if let Some(sink) = traces.get() {
                sink.publish(DriveCall {
                    name,
                    drive,
                    time,
                    duration: started.elapsed(),
                    error: response.as_ref().err().map(ToString::to_string),
                });
            }
            response
        })
    }
}

/// A shard reader that traces its reads.
pub(crate) struct TracedReader(pub(crate) DriveTracer, pub(crate) Box<dyn ShardReader>);

impl ShardReader for TracedReader {
    fn read(&self, read: ShardRead) -> DriveFuture<Bytes> {
        self.0
            .trace("storage.ReadShard", Instant::now(), self.1.read(read))
    }
}
