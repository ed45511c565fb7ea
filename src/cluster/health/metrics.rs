//! The metrics of a deployment's health.

use metrics_page::{Page, Scope, labels};

use crate::assessment::{Health, WriteBlocker};

impl Health {
    /// Writes whether the deployment accepts writes, and the health of each erasure set.
    pub fn write_metrics(&self, page: &mut Page) {
        if !page.covers(&[Scope::Cluster]) {
            return;
        }
        let is_healthy = matches!(self.write_blocker, None | Some(WriteBlocker::Standby));
        let help = "1 if this node accepts writes, or only the role of a standby prevents that.";
        page.gauge("minio_cluster_health_status", help, is_healthy);
        let mut reasons = page.rows(WriteBlocker::NAMES, |(_, name)| labels(&[("reason", name)]));
        let help = "1 for the reason why the write probe of this node fails.";
        reasons.gauge("sarsen_cluster_write_blocked", help, |(cause, _)| {
            self.write_blocker == Some(*cause)
        });
        let help = "Drives that are being rebuilt and do not count toward the read quorum.";
        page.gauge("sarsen_drives_rebuilding", help, self.healing_drives);
        let (help, quorum) = (
            "Highest write quorum of any set.",
            self.weakest_set().write_quorum,
        );
        page.gauge("minio_cluster_write_quorum", help, quorum);

        let mut sets = page.rows(&self.sets, |(id, _)| {
            labels(&[("pool", "0"), ("set", &id.to_string())])
        });
        let name = "minio_cluster_health_erasure_set_read_tolerance";
        sets.gauge(name, "Drives that may fail for reads.", |(_, set)| {
            set.read.map_or(0, |read| read.drives)
        });
        let name = "minio_cluster_health_erasure_set_write_tolerance";
        sets.gauge(name, "Drives that may fail for writes.", |(_, set)| {
            set.write.map_or(0, |write| write.drives)
        });
        let name = "minio_cluster_health_erasure_set_online_drives";
        sets.gauge(name, "Online drives of a set.", |(_, set)| set.online);
        let name = "minio_cluster_health_erasure_set_healing_drives";
        sets.gauge(name, "Rebuilding drives of a set.", |(_, set)| set.healing);
        let name = "minio_cluster_health_erasure_set_read_quorum";
        sets.gauge(name, "Drives that a read needs.", |(_, set)| {
            set.read_quorum
        });
        let name = "minio_cluster_health_erasure_set_write_quorum";
        sets.gauge(name, "Drives that a write needs.", |(_, set)| {
            set.write_quorum
        });
        let name = "minio_cluster_health_erasure_set_read_health";
        sets.gauge(name, "1 if a set can be read.", |(_, set)| {
            set.read.is_some()
        });
        for name in [
            "minio_cluster_health_erasure_set_write_health",
            "minio_cluster_health_erasure_set_status",
        ] {
            sets.gauge(name, "1 if a set can be written.", |(_, set)| {
                set.write.is_some()
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use metrics_page::Endpoint;

    use super::*;
    use crate::set::SetHealth;

    #[test]
    fn set_metrics_report_drives_and_status() {
        let set = SetHealth {
            online: 1,
            healing: 1,
            read_quorum: 1,
            write_quorum: 2,
            read: Some(Default::default()),
            write: None,
        };
        let health = Health {
            sets: [(1, set)].into(),
            write_blocker: Some(WriteBlocker::NoWriteQuorum),
            ..Health::default()
        };
        let mut page = Page::new(Endpoint::V2(Scope::Cluster), "a:1");
        health.write_metrics(&mut page);
        assert_eq!(page.value("minio_cluster_health_status", &[]), Some(0.0));
        let (_, text) = page.finish();
        for (name, value) in [("status", 0), ("online_drives", 1), ("healing_drives", 1)] {
            let labels = "{pool=\"0\",set=\"1\",server=\"a:1\"}";
            let line = format!("minio_cluster_health_erasure_set_{name}{labels} {value}\n");
            assert_eq!(text.matches(&line).count(), 1, "{name}");
        }
    }
}
