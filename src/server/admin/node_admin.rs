//! The `NodeAdmin` service (`proto/node_admin.proto`), which executes this node's part of a
//! cluster-wide admin operation.

use std::sync::Arc;

use admin_types::tenants::{Activity, Scope};
use node_drives::topology::AdoptionStep;
use node_join::SecretUpdate;
use proto::admin::{JsonDocument, Request, Response};
use proto::node_control::ServiceAction;
use proto::{Convert, Empty, admin as pb};
use rpc::{CallError, RpcFuture, RpcHandler};
use serde::Serialize;
use serde::de::DeserializeOwned;
use server_node::bucket_usage::report_drive_usage;
use server_node::local_node::LocalNode;
use server_node::secret_report::secret_report;
use types::NodeId;

use crate::speedtest::{drives, network, objects};
use crate::update::Updater;

/// How many users or buckets a node reports.
const ACTIVITY_ENTRIES_MAX: usize = 1000;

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
        Request::GetBucketUsage(page) => Response::GetBucketUsage(node.usage.borrow().page(page)),
        Request::GetDriveUsage(request) => {
            Response::GetDriveUsage(report_drive_usage(&node.topology, request).await)
        }
        Request::ControlService(request) => {
            let action: ServiceAction = decode(request.action)?;
            tracing::info!(?action, "received operator request");
            node.control.apply(action);
            Response::ControlService(Empty {})
        }
        Request::GetRolloutReport(request) => Response::GetRolloutReport(updater.report(request)),
        Request::ReadBinary(request) => Response::ReadBinary(pb::ReadBinaryResponse {
            data: updater.read_binary(request).await?,
        }),
        Request::CanSpare(request) => Response::CanSpare(pb::CanSpareResponse {
            can_spare: node.can_spare(NodeId::new(request.node)),
        }),
        Request::ListLockedKeys(_) => Response::ListLockedKeys(pb::LockedKeysResponse {
            keys: node.locked_keys(),
        }),
        Request::Heal(request) => {
            let report = node.heal_jobs.handle(decode(request)?);
            let report = report.map_err(|error| format!("heal request failed: {error:?}"))?;
            Response::Heal(to_document(&report)?)
        }
        Request::CheckShardFiles(_) => {
            node.store.healer().request_full_file_check();
            Response::CheckShardFiles(Empty {})
        }
        Request::PollEvents(pb::PollEventsRequest { feed_id, filter }) => {
            let filter = decode(filter)?;
            let lines = node.sources.poll_feed(feed_id, &filter).await.into();
            Response::PollEvents(pb::PollEventsResponse { lines })
        }
        Request::ListEventTargets(_) => {
            Response::ListEventTargets(to_document(&node.event_targets().await)?)
        }
        Request::ManageBacklog(request) => {
            let report = crate::node_backlog::execute(node, request).await?;
            Response::ManageBacklog(to_document(&report)?)
        }
        Request::GetHostMetrics(_) => {
            Response::GetHostMetrics(to_document(&node.host_metrics().await)?)
        }
        Request::GetMetricsHistory(pb::MetricsHistoryRequest { since_s, step_s }) => {
            Response::GetMetricsHistory(to_document(&node.samples.downsample(since_s, step_s))?)
        }
        Request::GetFacts(_) => Response::GetFacts(to_document(&node.facts().await)?),
        Request::ListJobs(_) => Response::ListJobs(to_document(&node.job_report())?),
        Request::GetActivity(request) => {
            Response::GetActivity(to_document(&activity(node, request))?)
        }
        Request::GetRateClaims(_) => {
            Response::GetRateClaims(to_document(&node.sources.admission.meters().claims())?)
        }
        Request::Profile(request) => Response::Profile(pb::ProfileResponse {
            reports: node.profiler.run(decode(request)?).await?,
        }),
        Request::ListSessions(pb::SessionsRequest { after, only }) => {
            Response::ListSessions(to_document(&node.sessions(&after, only.as_deref()))?)
        }
        Request::GetReplicationReport(pb::ReplicationReportRequest { bucket }) => {
            Response::GetReplicationReport(to_document(&node.replicator.report(Some(&bucket)))?)
        }
        Request::GetKeyConfig(_) => Response::GetKeyConfig(pb::KeyConfigResponse {
            config_id: node.keyring.source().config_id(),
        }),
        Request::GetSecretReport(_) => Response::GetSecretReport(secret_report(node)),
        Request::StoreSecret(request) => {
            let update = SecretUpdate::decrypt(&request.update, &node.topology);
            let step = if request.activate {
                AdoptionStep::Activate
            } else {
                AdoptionStep::Prepare
            };
            update
                .ok_or("malformed request")?
                .store(&node.topology, step)
                .await?;
            Response::StoreSecret(Empty {})
        }
        Request::TestObjects(phase) => Response::TestObjects(objects::run(node, phase).await?),
        Request::TestDrives(request) => {
            Response::TestDrives(drives::run(&node.topology, &decode(request)?).await)
        }
        Request::TestNetwork(request) => {
            Response::TestNetwork(network::receive(node, decode(request.duration_ns)?).await)
        }
        Request::Import(pb::ImportRequest { request }) => {
            let import = node.import.get().ok_or("the node is starting")?;
            let response = import.serve_peer(request).await?;
            Response::Import(pb::ImportResponse { response })
        }
        Request::Download(request) => Response::Download(pb::DownloadResponse {
            data: network::send(decode(request.len)?)?.into(),
        }),
    })
}

/// Returns the busiest users or buckets of this node.
pub(crate) fn activity(node: &LocalNode, request: pb::ActivityRequest) -> Vec<Activity> {
    let scope = if request.buckets {
        Scope::Bucket
    } else {
        Scope::User
    };
    admission::busiest(
        node.sources.admission.meters().activity(scope),
        ACTIVITY_ENTRIES_MAX,
    )
}

fn decode<T: Convert<P>, P>(field: P) -> Result<T, &'static str> {
    T::from_proto(field).ok_or("unsupported request; the node may be running a different release")
}

fn to_document(value: &impl Serialize) -> Result<JsonDocument, String> {
    let json = serde_json::to_vec(value).map_err(|error| error.to_string())?;
    Ok(JsonDocument { json: json.into() })
}

/// Parses a document that another node returned.
pub(crate) fn from_document<T: DeserializeOwned>(document: JsonDocument) -> Result<T, String> {
    serde_json::from_slice(&document.json).map_err(|error| error.to_string())
}
