//! `admin fault-tolerance`: shows what still works if drives or nodes fail.

use admin_types::fault_map::{FaultMap, MapDrive};
use admin_types::info::Tolerance;
use clap::Args;
use http::Method;
use s3_client::AdminRequest;

use crate::error::Error;
use crate::session::Session;

/// Arguments of `admin fault-tolerance`.
#[derive(Args)]
pub(crate) struct FaultMapArgs {
    /// ALIAS, or ALIAS/BUCKET/KEY to mark the drives that hold an object.
    path: String,
    /// Assume that this node fails.
    #[arg(long, value_name = "HOST:PORT")]
    node: Vec<String>,
    /// Assume that this drive fails.
    #[arg(long, value_name = "HOST:PORT/PATH")]
    drive: Vec<String>,
}

impl FaultMapArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        let path = session.parse_remote(&self.path)?;
        let client = session.client(&path.alias)?;
        let mut request = AdminRequest::new(&client, Method::GET, "fault-tolerance");
        for node in &self.node {
            request = request.query("node", node);
        }
        for drive in &self.drive {
            request = request.query("drive", drive);
        }
        if !path.bucket.is_empty() {
            request = request
                .query("bucket", &path.bucket)
                .query("key", &path.key);
        }
        let (map, json) = request.read_document().await?;
        session.output.print(json, describe(&map))
    }
}

fn describe(map: &FaultMap) -> String {
    let margin = |tolerance: Option<Tolerance>| {
        tolerance.map_or("fail".to_owned(), |tolerance| {
            let caveat = tolerance.shared_disk_caveat(map.drives_per_disk);
            format!("tolerate {tolerance}{caveat}")
        })
    };
    let is_simulated = map
        .sets
        .iter()
        .flat_map(|set| &set.drives)
        .any(|drive| drive.assumed_failed);
    let heading = if is_simulated {
        "With the assumed failures: "
    } else {
        ""
    };
    let mut lines = vec![
        format!("{heading}{}", map.summary),
        format!("  Reads {}", margin(map.tolerance.read)),
        format!("  Writes {}", margin(map.tolerance.write)),
        format!(
            "  Cluster state changes {}",
            margin(map.tolerance.cluster_state)
        ),
    ];
    for set in &map.sets {
        let condition = if set.drives.iter().all(|drive| drive.unused) {
            "not in use".to_owned()
        } else {
            format!("reads {}; writes {}", margin(set.read), margin(set.write))
        };
        lines.push(format!(
            "\nSet {} ({}+{}): {condition}",
            u32::from(set.set) + 1,
            set.data,
            set.parity,
        ));
        lines.extend(set.drives.iter().map(describe_drive));
    }
    lines.join("\n")
}

fn describe_drive(drive: &MapDrive) -> String {
    let assumption = if drive.assumed_failed {
        ", assumed failed"
    } else {
        ""
    };
    let object = match drive.holds_object {
        Some(true) => ", has a record of the key",
        Some(false) => ", has no record of the key",
        None => "",
    };
    let usage = if drive.unused { ", not in use" } else { "" };
    format!("  {}  {}{usage}{assumption}{object}", drive.id, drive.state)
}
