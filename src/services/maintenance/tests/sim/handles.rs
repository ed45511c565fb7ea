//! Leak detection for the handles that keep a drive from garbage-collecting a file.
//!
//! A real drive removes a finished staged file after one hour and an unreferenced file after two,
//! regardless of the higher layers. It never removes a file with an open writer or reader, so only
//! those can leak.

use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use drive::{DriveFuture, Error, ShardStager, StagedShard};
use parking_lot::Mutex;
use tokio::time::sleep;

use crate::net::{Net, Process};
use crate::world::SimulationPlan;

/// How long a handle may stay open after the last request. Longer than any request timeout.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(300);

/// The owner and description of a handle, which counts as open until it is dropped.
pub(crate) type Handle = Arc<(Process, String)>;

/// All handles ever opened.
#[derive(Default)]
pub(crate) struct Handles(Mutex<Vec<Weak<(Process, String)>>>);

impl Handles {
    pub(crate) fn open(&self, owner: Process, description: String) -> Handle {
        let handle = Arc::new((owner, description));
        self.0.lock().push(Arc::downgrade(&handle));
        handle
    }
}

/// A stage that is open until it is finished or dropped.
pub(crate) struct OpenStage {
    pub(crate) stage: Box<dyn ShardStager>,
    pub(crate) _handle: Handle,
}

impl ShardStager for OpenStage {
    fn append(
        &mut self,
        frames: Bytes,
    ) -> Pin<Box<dyn Future<Output = Result<(), Error>> + Send + '_>> {
        self.stage.append(frames)
    }

    fn finish(self: Box<Self>) -> DriveFuture<StagedShard> {
        self.stage.finish()
    }
}

/// Waits until all currently open handles are closed. Those of dead processes are ignored, since
/// they close with their connections.
pub(crate) async fn check_all_closed(net: &Net) -> Result<(), String> {
    let opened = net.handles.0.lock().clone();
    let deadline = net.elapsed() + CLOSE_TIMEOUT;
    loop {
        let open = opened.iter().filter_map(Weak::upgrade);
        let open: Vec<Handle> = open.filter(|handle| net.is_alive(handle.0)).collect();
        if open.is_empty() {
            return Ok(());
        }
        if net.elapsed() > deadline {
            return Err(format!(
                "leaked handles prevent garbage collection: {open:?}"
            ));
        }
        // These references would keep the handles open.
        drop(open);
        sleep(Duration::from_secs(1)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn unclosed_handle_of_live_process_is_a_leak() {
    let net = Net::new(&SimulationPlan::new(0));
    let process = net.start(0);
    let slow = net.handles.open(process, "slow".to_owned());
    let close = async move {
        sleep(CLOSE_TIMEOUT / 2).await;
        drop(slow);
    };
    assert_eq!(tokio::join!(check_all_closed(&net), close).0, Ok(()));
    let _kept = net.handles.open(process, "kept".to_owned());
    assert!(check_all_closed(&net).await.unwrap_err().contains("kept"));
    net.kill(0);
    assert_eq!(check_all_closed(&net).await, Ok(()));
}
