//! The status and backlogs of notification targets.

use admin_types::events::{EventList, PurgeResult, RetryResult, UndeliveredEvent};
use notify::{QueueAction, QueueReport, QueueSelection, TargetName};
use s3_types::{ErrorCode, Query, S3Error, iso8601};

use crate::context::AdminContext;
use crate::response::{AdminResponse, json_response};

/// Returns the status of all targets, or of those that `bucket` may use.
pub(crate) async fn status(
    bucket: Option<String>,
    ctx: &AdminContext,
) -> Result<AdminResponse, S3Error> {
    let mut status = ctx.deployment.event_status().await;
    if let Some(bucket) = bucket {
        let notifier = ctx.deployment.notifier();
        status
            .targets
            .retain(|it| notifier.allows_bucket(&it.arn, &bucket));
    }
    json_response(&status)
}

/// A request to list, retry or discard the undelivered events of one target.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct BacklogOp {
    action: QueueAction,
    arn: String,
    /// An empty name selects nothing, so that an unset shell variable cannot widen a purge.
    bucket: Option<String>,
    only_dead_letters: bool,
}

impl BacklogOp {
    pub(crate) fn parse(action: QueueAction, query: &Query) -> Self {
        Self {
            action,
            arn: query.value("arn").unwrap_or_default().to_owned(),
            bucket: query.value("bucket").map(str::to_owned),
            only_dead_letters: query.value("dead-letters").is_some_and(|it| it != "false"),
        }
    }

    pub(crate) async fn handle(self, ctx: &AdminContext) -> Result<AdminResponse, S3Error> {
        let target = TargetName::parse_arn(&self.arn).ok_or_else(|| {
            let message =
                "This is not the ARN of a notification target. `admin event status` lists them.";
            S3Error::new(ErrorCode::XMinioAdminInvalidArgument, message)
        })?;
        let selection = QueueSelection {
            target: target.queue_id(),
            bucket: self.bucket,
            only_dead_letters: self.only_dead_letters,
        };
        let report = ctx.deployment.manage_events(self.action, selection).await;
        let report = report.map_err(|reason| {
            let message = format!(
                "Failed to reach all events: {reason}. Check the nodes with `admin event status`, \
                 then repeat the request."
            );
            S3Error::new(ErrorCode::ServiceUnavailable, message)
        })?;
        match self.action {
            QueueAction::List => json_response(&to_event_list(report)),
            QueueAction::Retry => json_response(&RetryResult {
                retried: report.changed,
            }),
            QueueAction::Purge => json_response(&PurgeResult {
                purged: report.changed,
            }),
        }
    }
}

fn to_event_list(mut report: QueueReport) -> EventList {
    let is_truncated = report.is_truncated();
    report.listed.sort_by_key(|it| it.queued_at);
    report.listed.truncate(QueueReport::LISTED_MAX);
    let events = report.listed.into_iter().map(|it| UndeliveredEvent {
        time: iso8601(it.queued_at),
        name: it.event,
        bucket: it.bucket,
        key: it.key,
        is_dead_letter: it.is_dead_letter,
    });
    EventList {
        events: events.collect(),
        is_truncated,
    }
}
