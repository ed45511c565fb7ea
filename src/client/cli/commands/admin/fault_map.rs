//! `admin fault-tolerance`: shows what still works if drives or nodes fail.

use admin_types::fault_map::{FaultMap, MapDrive, ObjectState};
use admin_types::info::Tolerance;
use admin_types::routes::GetFaultMap;
use clap::Args;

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
        let is_object = !path.bucket.is_empty();
        let request = GetFaultMap {
            nodes: self.node.into_iter().collect(),
            drives: self.drive.into_iter().collect(),
            bucket: is_object.then_some(path.bucket),
            key: is_object.then_some(path.key),
        };
        let (map, json) = client.call(request).document().await?;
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
    let object = map.object.map(|state| match state {
        ObjectState::Stored => "The object exists.",
        ObjectState::DeleteMarker => {
            "The object is deleted. The records are its delete marker and any older versions."
        }
        ObjectState::Missing => "The object does not exist: it was deleted, or never written.",
        ObjectState::Unreadable => "The key cannot be read, so its records may be of a deletion.",
    });
    lines.extend(object.map(|text| format!("\n{text}")));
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
        let is_missing = map.object == Some(ObjectState::Missing);
        lines.extend(set.drives.iter().map(|it| describe_drive(it, is_missing)));
    }
    lines.join("\n")
}

fn describe_drive(drive: &MapDrive, is_key_missing: bool) -> String {
    let assumption = if drive.assumed_failed {
        ", assumed failed"
    } else {
        ""
    };
    let object = match drive.holds_object.filter(|_| !is_key_missing) {
        Some(true) => ", has a record of the key",
        Some(false) => ", has no record of the key",
        None => "",
    };
    let usage = if drive.unused { ", not in use" } else { "" };
    format!("  {}  {}{usage}{assumption}{object}", drive.id, drive.state)
}
