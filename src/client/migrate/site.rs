//! What the admin API reports about a deployment and its drives.

use std::collections::BTreeSet;

use admin_types::routes::GetServerInfo;
use s3_client::{Error, S3Client, ServerKind, array_items, str_field};
use serde_json::Value;

use crate::objects::hidden;

/// The share of each file system that a move leaves free, as a divisor. MinIO and Sarsen both reject
/// writes when little more than 1% is left.
const FREE_SPACE_DIVISOR: u64 = 20;

/// The response of `info`.
pub(crate) struct SiteInfo(Value);

impl SiteInfo {
    pub(crate) async fn fetch(client: &S3Client) -> Result<Self, Error> {
        let info = Self(client.call(GetServerInfo).read_as().await?);
        match info.id() {
            "" => Err(Error::InvalidResponse(client.name().to_owned())),
            _ => Ok(info),
        }
    }

    pub(crate) fn id(&self) -> &str {
        str_field(&self.0, "deploymentID")
    }

    pub(crate) fn kind(&self) -> ServerKind {
        self.0
            .get("faultTolerance")
            .map_or(ServerKind::Minio, |_| ServerKind::Sarsen)
    }

    /// Returns the first node's version. That of MinIO starts with its date, as in `2025-01-20`.
    pub(crate) fn version(&self) -> &str {
        str_field(&self.0["servers"][0], "version")
    }

    /// Returns the ARNs of the notification targets.
    pub(crate) fn arns(&self) -> Vec<String> {
        array_items(&self.0["sqsARN"])
            .filter_map(Value::as_str)
            .map(str::to_owned)
            .collect()
    }

    fn drives(&self) -> impl Iterator<Item = &Value> {
        array_items(&self.0["servers"]).flat_map(|server| array_items(&server["drives"]))
    }

    /// Returns whether a node or drive is offline, or a drive is being healed.
    pub(crate) fn is_degraded(&self) -> bool {
        array_items(&self.0["servers"]).any(|server| server["state"] != "online")
            || self.0["backend"]["offlineDisks"].as_u64() > Some(0)
            || self.drives().any(|drive| drive["healing"] == true)
    }

    /// Returns how many bytes of objects certainly fit, whatever the parity and the erasure set.
    pub(crate) fn room(&self) -> u64 {
        let spare = |drive: &Value| {
            let reserve = drive["totalspace"].as_u64()? / FREE_SPACE_DIVISOR;
            let spare = drive["availspace"].as_u64()?.saturating_sub(reserve);
            // Sarsen divides the space of a file system among its drives.
            Some(spare.saturating_mul(drive["shared_by"].as_u64().unwrap_or(1)))
        };
        // All drives may share one file system, and parity can double the size.
        self.drives().filter_map(spare).min().unwrap_or(0) / 2
    }

    /// Returns one text per drive, which changes when the drive is replaced or formatted again.
    pub(crate) async fn identify_drives(
        &self,
        client: &S3Client,
    ) -> Result<BTreeSet<String>, Error> {
        let ids = self
            .drives()
            .map(|drive| str_field(drive, "uuid").to_owned());
        let mut ids: BTreeSet<_> = ids.filter(|id| !id.is_empty()).collect();
        // MinIO gives a new drive the ID of its predecessor.
        if self.kind() == ServerKind::Minio {
            ids.extend(hidden::format_times(client).await?);
        }
        Ok(ids)
    }
}
