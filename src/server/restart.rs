//! Restarting all nodes, one after another, so that clients go on.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use admin::ServiceAction;
use members::Member;
use tokio::time::{sleep, timeout};

use crate::colleagues::Colleagues;
use crate::operator::Request;
use crate::this_node::{State, ThisNode};

/// How long a node may take until it serves again.
const BACK_WITHIN: Duration = Duration::from_secs(120);
/// How long until it has what it missed, which takes as long as to count all that is stored.
const WHOLE_WITHIN: Duration = Duration::from_secs(24 * 3600);
const LOOK_EVERY: Duration = Duration::from_millis(200);

/// Begins to restart the others, and then this node, unless some node does so already: two nodes would be down at once.
pub(crate) async fn begin(
    colleagues: Option<Colleagues>,
    node: Arc<ThisNode>,
) -> Result<(), String> {
    let under_way =
        || "all nodes are being restarted already: ask again when that is over".to_owned();
    let rolls = Arc::clone(&node.reins.rolls).try_lock_owned();
    let rolls = rolls.map_err(|_| under_way())?;
    if let Some(colleagues) = &colleagues {
        let mut told = colleagues.ask_all(&Request::Rolls).await.into_iter();
        if told.any(|(_, answer)| answer.is_ok_and(|answer| answer == b"true")) {
            return Err(under_way());
        }
    }
    tokio::spawn(async move {
        if restart_others(colleagues, &node).await {
            node.reins.pull(ServiceAction::Restart);
            // It is not over before this process is.
            pending::<()>().await;
        }
        drop(rolls);
    });
    Ok(())
}

/// Restarts the other nodes. Ends with the first that does not come back, and says whether all did.
async fn restart_others(colleagues: Option<Colleagues>, node: &ThisNode) -> bool {
    if let Some(colleagues) = colleagues {
        // Whoever asks right after a start, or after another restart, has all wait for what that left to do.
        let all = (node.state().0, true);
        let _ = timeout(BACK_WITHIN, settled(&colleagues, node, all)).await;
        let before = state(&colleagues, node).await;
        for member in colleagues.others() {
            if let Err(why) = restart(&colleagues, node, &member, before).await {
                tracing::error!(node = %member.node, why, "a node was not restarted well: those after it are not restarted");
                return false;
            }
        }
    }
    true
}

/// Restarts another node, and waits until all are as they were before.
async fn restart(
    colleagues: &Colleagues,
    node: &ThisNode,
    member: &Member,
    before: State,
) -> Result<(), String> {
    let request = Request::Service(ServiceAction::Restart);
    colleagues.ask(member.node, &request).await?;
    let is_new =
        |now: Member| now.node == member.node && now.start != member.start && now.facts.serves;
    let back = async {
        while !colleagues.others().any(is_new) {
            sleep(LOOK_EVERY).await;
        }
    };
    let back = timeout(BACK_WITHIN, back).await;
    back.map_err(|_| "it does not come back".to_owned())?;
    let as_before = timeout(WHOLE_WITHIN, settled(colleagues, node, before)).await;
    as_before.map_err(|_| "it is not given what it missed".to_owned())
}

/// Waits until all is at least as well as that.
async fn settled(colleagues: &Colleagues, node: &ThisNode, wanted: State) {
    loop {
        let (drives, whole) = state(colleagues, node).await;
        if drives >= wanted.0 && whole >= wanted.1 {
            return;
        }
        sleep(LOOK_EVERY).await;
    }
}

/// How many drives each node sees at least, and whether all of them found everything whole. What was written without
/// one node may be out of reach without the next one.
async fn state(colleagues: &Colleagues, node: &ThisNode) -> State {
    let told = colleagues.ask_all(&Request::State).await.into_iter();
    let told = told.map(|(_, answer)| serde_json::from_slice(&answer.ok()?).ok());
    let told = told.map(Option::unwrap_or_default);
    told.fold(node.state(), |(drives, whole), other: State| {
        (drives.min(other.0), whole && other.1)
    })
}
