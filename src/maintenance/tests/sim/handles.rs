//! What keeps a drive's collector from a file.
//!
//! A real drive gives up a finished stage after an hour, and a file that no row lists after two, whatever the rooms
//! above do. It never takes a stage that is still open, or a file that has a reader: those are what can leak.

use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use drive::{DriveFuture, Error, ShardStager, StagedShard};
use parking_lot::Mutex;
use tokio::time::sleep;

use crate::net::{Net, Process};
use crate::world::Plan;

/// How long a stage or a reader may outlast all requests: longer than anybody waits for an answer.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(300);

/// Counts as open until it is dropped. Says who opened what.
pub(crate) type Handle = Arc<(Process, String)>;

/// All that were ever opened.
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

/// Waits until all is closed that is open now. What the dead had open went with their connections.
pub(crate) async fn check_all_closed(net: &Net) -> Result<(), String> {
    let (opened, deadline) = (net.handles.0.lock().clone(), net.elapsed() + CLOSE_TIMEOUT);
    loop {
        let open = opened.iter().filter_map(Weak::upgrade);
        let open: Vec<Handle> = open.filter(|handle| net.is_alive(handle.0)).collect();
        if open.is_empty() {
            return Ok(());
        }
        if net.elapsed() > deadline {
            return Err(format!("never closed, and so never collected: {open:?}"));
        }
        // Else they would be open for our sake.
        drop(open);
        sleep(Duration::from_secs(1)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn unclosed_handle_of_live_process_is_a_leak() {
    let net = Net::new(&Plan::new(0));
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
