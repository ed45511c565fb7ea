//! The requests between nodes. They travel as JSON in the `Import` method of `NodeAdmin`.

use std::collections::BTreeMap;
use std::time::Duration;

use admin_types::import::ImportProgress;
use bytes::Bytes;
use futures_util::future::join_all;
use proto::admin::ImportRequest;
use serde::{Deserialize, Serialize};
use server_node::local_node::LocalNode;
use types::NodeId;

use crate::importer::Importer;
use crate::remote_drive::DriveRequest;
use crate::watch::Activity;

/// Time limit for a report. It exceeds that for a hung drive.
const REPORT_TIMEOUT: Duration = Duration::from_secs(15);

/// What one node requests of another.
#[derive(Serialize, Deserialize)]
pub(crate) enum Request {
    /// Returns a [`Report`] as JSON.
    Report(Detail),
    /// Accesses a MinIO drive.
    Drive(DriveRequest),
}

/// How much a report includes.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Detail {
    /// Leaves [`Report::changed_drives`] empty.
    Activity,
    /// Searches for writes if MinIO has run.
    Writes,
    /// Also searches plain files, which any program may have written.
    AllWrites,
}

/// A node's part in the import.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Report {
    pub(crate) activity: Activity,
    /// The names of the drives to which MinIO has written since the last pass.
    pub(crate) changed_drives: Vec<String>,
    pub(crate) work: Work,
}

/// What a node is doing.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Work {
    /// The progress of the pass that it coordinates.
    pub(crate) progress: Option<ImportProgress>,
    /// Why its last attempt at a pass, or at freeing its drives, has failed.
    pub(crate) blocker: Option<String>,
    /// How far it has freed its drives.
    pub(crate) freeing: FreeingStep,
}

/// The last step that a node has finished on all of its drives.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum FreeingStep {
    #[default]
    None,
    /// MinIO refuses the drives.
    Disabled,
    /// Its files are gone.
    Deleted,
}

/// The report of each node, or why it gave none.
pub(crate) type Reports = BTreeMap<NodeId, Result<Report, String>>;

/// Sends a request to another node.
pub(crate) async fn call(
    node: &LocalNode,
    peer: NodeId,
    request: &Request,
    time_limit: Duration,
) -> Result<Bytes, String> {
    let client = &node.admin_client;
    if client.live_peers().all(|member| member.node != peer) {
        return Err("the node is offline".to_owned());
    }
    let request = serde_json::to_vec(request).map_err(|error| error.to_string())?;
    let request = ImportRequest {
        request: request.into(),
    };
    let response = client.call_with_timeout(peer, request, time_limit).await?;
    Ok(response.response)
}

impl Importer {
    /// Returns the report of this or another node.
    pub(crate) async fn report_of(&self, node: NodeId, detail: Detail) -> Result<Report, String> {
        if node == self.node.topology.node_id {
            return Ok(self.report(detail).await);
        }
        let response = call(&self.node, node, &Request::Report(detail), REPORT_TIMEOUT).await?;
        serde_json::from_slice(&response).map_err(|error| error.to_string())
    }

    /// Returns the reports of `nodes`.
    pub(crate) async fn reports_of(&self, nodes: Vec<NodeId>, detail: Detail) -> Reports {
        let report = |node| async move { (node, self.report_of(node, detail).await) };
        let reports = join_all(nodes.into_iter().map(report)).await;
        reports.into_iter().collect()
    }

    /// Returns the reports of all nodes.
    pub(crate) async fn reports(&self, detail: Detail) -> Reports {
        let nodes = Vec::from_iter(self.node.topology.nodes());
        self.reports_of(nodes, detail).await
    }

    /// Returns the addresses of the nodes that gave no report, separated by commas.
    pub(crate) fn list_silent(&self, reports: &Reports) -> Option<String> {
        let silent = reports.iter().filter(|(_, report)| report.is_err());
        let names = Vec::from_iter(silent.map(|(node, _)| self.node_name(*node)));
        (!names.is_empty()).then(|| names.join(", "))
    }

    /// Fails if MinIO is known to run on the drives of a node.
    pub(crate) fn check_not_running(&self, reports: &Reports) -> Result<(), String> {
        let mut all = reports.iter();
        match all.find(|(_, report)| report.as_ref().is_ok_and(|it| it.activity.is_running)) {
            Some((node, _)) => Err(self.describe_running(*node)),
            None => Ok(()),
        }
    }

    pub(crate) fn describe_running(&self, node: NodeId) -> String {
        format!(
            "MinIO is running on the drives of {}; stop it, also in other containers. Its end is \
             noticed within 70 seconds",
            self.node_name(node)
        )
    }

    pub(crate) fn node_name(&self, node: NodeId) -> String {
        let address = self.node.topology.address(node);
        address.map_or_else(|| "this node".to_owned(), |address| address.to_string())
    }
}

/// Returns the greatest value that a field of the activity has on any node.
pub(crate) fn highest(reports: &Reports, field: fn(&Activity) -> u64) -> u64 {
    let values = reports.values().flatten();
    values.map(|it| field(&it.activity)).max().unwrap_or(0)
}

/// Returns the drives to which MinIO has written, on all nodes.
pub(crate) fn changed_drives(reports: &Reports) -> Vec<String> {
    let all = reports.values().flatten();
    all.flat_map(|it| it.changed_drives.clone()).collect()
}

/// Returns whether all nodes have reported, and finished `step`.
pub(crate) fn have_reached(reports: &Reports, step: FreeingStep) -> bool {
    let mut all = reports.values();
    all.all(|report| report.as_ref().is_ok_and(|it| it.work.freeing >= step))
}
