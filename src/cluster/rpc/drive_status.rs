//! Reports the status of this node's drives to a peer, once it differs from what the peer has.

use std::hash::{DefaultHasher, Hasher};
use std::sync::Arc;
use std::time::Duration;

use drive::Drive;
use prost::Message;
use proto::codec;
use support::next_tick;
use tokio::time::{Instant, sleep_until};
use types::DriveNumber;

use crate::server::RpcServer;

/// How often the drives are checked for a change while a request waits.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(200);
/// The longest that a request may wait.
const WAIT_MAX: Duration = Duration::from_secs(10);

impl RpcServer {
    /// Returns the drives' status when it changes, or at the last sample within the request's wait.
    pub(crate) async fn list_drives(
        &self,
        request: proto::ListDrivesRequest,
    ) -> proto::ListDrivesResponse {
        let started = Instant::now();
        let deadline = started + Duration::from_millis(request.wait_ms.into()).min(WAIT_MAX);
        loop {
            let mut response = self.drive_states();
            let now = Instant::now();
            // All requests sample and end at the same instants, so that more peers add no wake-ups.
            let next_sample = next_tick(SAMPLE_INTERVAL);
            if response.digest != request.known_digest || next_sample > deadline {
                response.waited_us = u64::try_from((now - started).as_micros()).unwrap_or(u64::MAX);
                return response;
            }
            sleep_until(next_sample).await;
        }
    }

    fn drive_states(&self) -> proto::ListDrivesResponse {
        let state = |(number, drive): (DriveNumber, Arc<dyn Drive>)| {
            // Read the status last, so that a drive attached in between is not reported with its
            // predecessor's online status.
            let (log_position, peers) = drive.log_positions();
            let identity = drive.identity();
            let (status, reason) = codec::encode_status(self.advertised_status(&*drive));
            proto::DriveState {
                number: number.as_u16().into(),
                deployment: Some(identity.deployment.to_bytes().into()),
                drive: Some(identity.drive.to_bytes().into()),
                status: status.into(),
                offline_reason: reason,
                log_position,
                peers: codec::encode_peers(&peers),
            }
        };
        let mut response = proto::ListDrivesResponse {
            drives: self.advertised_drives().into_iter().map(state).collect(),
            ..proto::ListDrivesResponse::default()
        };
        let mut hasher = DefaultHasher::new();
        hasher.write(&response.encode_to_vec());
        response.digest = Some(hasher.finish());
        response
    }
}

#[cfg(test)]
mod tests {
    use drive::{Fault, MemoryDrive};

    use super::*;
    use crate::drive_tests::identity;
    use crate::tests::NODE_2;

    #[tokio::test(start_paused = true)]
    async fn response_waits_until_status_changes_or_wait_ends() {
        let server = RpcServer::new(NODE_2);
        let drive = MemoryDrive::new(identity(2), 0);
        server.attach_drive(DriveNumber::new(0), Arc::new(drive.clone()));
        let first = server
            .list_drives(proto::ListDrivesRequest::default())
            .await;
        assert_eq!((first.drives.len(), first.waited_us), (1, 0));
        let request = proto::ListDrivesRequest {
            known_digest: first.digest,
            wait_ms: 1_000,
        };
        let same = server.list_drives(request).await;
        assert_eq!((same.drives, same.waited_us), (first.drives, 1_000_000));
        let fail = async {
            tokio::time::sleep(SAMPLE_INTERVAL / 2).await;
            drive.inject_fault(Fault::Offline);
        };
        let (changed, ()) = tokio::join!(server.list_drives(request), fail);
        assert_eq!(changed.drives[0].status(), proto::Status::Offline);
        assert_eq!(u128::from(changed.waited_us), SAMPLE_INTERVAL.as_micros());
    }
}
