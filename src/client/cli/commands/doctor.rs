//! `doctor`: shows the findings of the server's advisor.

use admin_types::advisor::{Finding, Report, Severity};
use admin_types::routes::GetAdvice;
use clap::Args;

use crate::error::Error;
use crate::session::Session;

/// Arguments of `doctor`.
#[derive(Args)]
pub(crate) struct DoctorArgs {
    /// Server alias.
    alias: String,
}

impl DoctorArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        let client = session.client(&session.parse_remote(&self.alias)?.alias)?;
        let (report, json) = client.call(GetAdvice).document().await?;
        let printed = session.output.print(json, format_report(&report));
        // A closed pipe counts as success, and so must not replace this failure.
        if report.healthy {
            printed
        } else {
            Err(Error::PartialFailure(1))
        }
    }
}

fn format_report(report: &Report) -> String {
    let mut lines = Vec::new();
    for group in report.findings.chunk_by(|a, b| a.manual == b.manual) {
        lines.extend(group.iter().map(format_finding));
        if let Some(Finding { remedy, manual, .. }) = group.first() {
            lines.push(format!("  Remedy: {remedy}\n  Manual: {manual}\n"));
        }
    }
    lines.push(format_verdict(report));
    lines.join("\n")
}

/// Formats the severity and message as one line.
pub(super) fn format_finding(finding: &Finding) -> String {
    let label = match finding.severity {
        Severity::Critical => "Critical",
        Severity::Warning => "Warning",
        Severity::Notice => "Notice",
    };
    format!("{label}: {}", finding.message)
}

/// Returns a sentence that states whether the deployment is healthy.
pub(super) fn format_verdict(report: &Report) -> String {
    if !report.healthy {
        "Not healthy: data or service is affected or at risk.".to_owned()
    } else if report.caveats.is_empty() {
        "Healthy.".to_owned()
    } else {
        format!("Healthy, but {}.", report.caveats.join(" and "))
    }
}
