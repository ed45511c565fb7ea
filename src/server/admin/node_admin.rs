//! The `NodeAdmin` service (`proto/node_admin.proto`), which serves the admin operations and
//! background tasks of other nodes.

use std::sync::Arc;

use admin_types::routes;
use proto::admin::{Request, Response};
use proto::{Convert, Empty, admin as pb};
use rpc::{CallError, RpcFuture, RpcHandler};
use server_node::bucket_usage::report_drive_usage;
use server_node::local_node::LocalNode;
use types::NodeId;

use crate::cluster::calls::{self, NodeHandler, UNSUPPORTED, to_document};
use crate::diagnostics::speedtest::network;
use crate::level_9;
use crate::update::Updater;

/// Handles the admin requests of other nodes.
pub(crate) struct NodeAdminService(pub(crate) Arc<LocalNode>, pub(crate) Arc<Updater>);

impl RpcHandler<Request> for NodeAdminService {
    fn handle_call(&self, _from: NodeId, request: Request) -> RpcFuture<Response> {
        let node = Arc::clone(&self.0);
        let updater = Arc::clone(&self.1);
        Box::pin(async move {
            execute(&node, &updater, request)
                .await
                .map_err(CallError::Failed)
        })
    }
}

/// Executes a request on this node. An error is a one-line message.
async fn execute(
    node: &LocalNode,
    updater: &Updater,
    request: Request,
) -> Result<Response, String> {
    Ok(match request {
        Request::Execute(request) => Response::Execute(calls::serve(request, node).await?),
        Request::GetBucketUsage(page) => Response::GetBucketUsage(node.usage.borrow().page(page)),
        Request::GetDriveUsage(request) => {
            Response::GetDriveUsage(report_drive_usage(&node.topology, request).await)
        }
        Request::GetRolloutReport(request) => Response::GetRolloutReport(updater.report(request)),
        Request::ReadBinary(request) => Response::ReadBinary(pb::ReadBinaryResponse {
            data: updater.read_binary(request).await?,
        }),
        Request::CanSpare(request) => Response::CanSpare(pb::CanSpareResponse {
            can_spare: node.can_spare(NodeId::new(request.node)),
        }),
        Request::CheckShardFiles(_) => {
            node.store.healer().request_full_file_check();
            Response::CheckShardFiles(Empty {})
        }
        Request::PollEvents(pb::PollEventsRequest { feed_id, filter }) => {
            let filter = decode(filter)?;
            let lines = node.sources.poll_feed(feed_id, &filter).await.into();
            Response::PollEvents(pb::PollEventsResponse { lines })
        }
        Request::GetActivity(request) => {
            let activity = routes::ListTopUsers::execute(request.buckets, node).await?;
            Response::GetActivity(to_document(&activity)?)
        }
        Request::GetRateClaims(_) => {
            Response::GetRateClaims(to_document(&node.sources.admission.meters().claims())?)
        }
        Request::GetReplicationReport(pb::ReplicationReportRequest { bucket }) => {
            Response::GetReplicationReport(to_document(&node.replicator.report(Some(&bucket)))?)
        }
        Request::GetKeyConfig(_) => Response::GetKeyConfig(pb::KeyConfigResponse {
            config_id: node.keyring.source().config_id(),
        }),
        Request::Import(pb::ImportRequest { request }) => {
            let import = node.import.get().ok_or("the node is starting")?;
            let response = import.serve_peer(request).await?;
            Response::Import(pb::ImportResponse { response })
        }
        Request::Download(request) => Response::Download(pb::DownloadResponse {
            data: network::send(decode(request.len)?)?.into(),
        }),
        request => level_9::serve(request, node).await?,
    })
}

fn decode<T: Convert<P>, P>(field: P) -> Result<T, &'static str> {
    T::from_proto(field).ok_or(UNSUPPORTED)
}
