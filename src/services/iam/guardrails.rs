//! Restrictions on the whole deployment that no policy or bucket setting lifts
//! (`docs/internals/security.md`).

use auth::{CLOCK_SKEW_MAX_MS, Policy, PublicAcls};
use cluster_state::{Bucket, State};
use metrics_page::{Page, Scope};
use s3_types::{ErrorCode, S3Error};
use types::{BucketName, ObjectLockConfig, Retention, RetentionPeriod, Timestamp};

/// Returns whether `time` exceeds `limit` by more than the 15 minutes by which clocks may differ.
pub fn exceeds_clock_skew(time: Timestamp, limit: Timestamp) -> bool {
    time.as_millis().saturating_sub(limit.as_millis()) > CLOCK_SKEW_MAX_MS
}

/// The settings `limits max_retention` and `limits block_public_access`. They apply to root too.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Guardrails {
    /// The longest retention that can be set, counted from the time of the request.
    pub max_retention: Option<RetentionPeriod>,
    /// Whether all buckets act as if every setting of their public access block were on.
    pub blocks_public_access: bool,
}

impl Guardrails {
    /// Writes both settings as gauges.
    pub fn write_metrics(self, page: &mut Page) {
        if page.covers(&[Scope::Node]) {
            let days = self.max_retention.map_or(0, |period| period.days());
            let name = "sarsen_object_lock_max_retention_seconds";
            let help = "Longest retention that can be set, or 0 if there is no maximum.";
            page.gauge(name, help, u64::from(days) * 86_400);
            let name = "sarsen_public_access_blocked";
            let help = "1 if public access is blocked for all buckets.";
            page.gauge(name, help, self.blocks_public_access);
        }
    }

    /// Checks a retention that is set at `now`.
    ///
    /// # Errors
    ///
    /// `InvalidRequest` if it exceeds the maximum. A replication source retries that error.
    pub fn check_retention(self, retention: Retention, now: Timestamp) -> Result<(), S3Error> {
        match self.max_retention {
            Some(max) if exceeds_clock_skew(retention.until, max.end(now)) => {
                Err(S3Error::invalid_request(format!(
                    "The retention exceeds this deployment's maximum of {max}. Choose an earlier \
                     date. The maximum is the setting `limits max_retention`."
                )))
            }
            _ => Ok(()),
        }
    }

    /// Checks a bucket's default retention, when it is set and whenever a version would get it.
    ///
    /// # Errors
    ///
    /// `InvalidRequest` if it exceeds the maximum.
    pub fn check_default_retention(self, config: ObjectLockConfig) -> Result<(), S3Error> {
        match (
            config.default_retention.map(|retention| retention.period),
            self.max_retention,
        ) {
            (Some(period), Some(max)) if !period.fits_in(max) => {
                Err(S3Error::invalid_request(format!(
                    "The bucket's default retention of {period} exceeds this deployment's maximum \
                     of {max}. Shorten it. The maximum is the setting `limits max_retention`."
                )))
            }
            _ => Ok(()),
        }
    }

    /// Checks a new policy against the public access blocks of the deployment and of the bucket.
    ///
    /// # Errors
    ///
    /// `AccessDenied` if the policy is public and either block rejects that.
    pub fn check_bucket_policy(
        self,
        bucket: Option<&Bucket>,
        name: &BucketName,
        text: &str,
    ) -> Result<(), S3Error> {
        let block = bucket.and_then(|bucket| bucket.public_access_block);
        let message = if self.blocks_public_access {
            "The policy is public, and this deployment blocks public access with the setting \
             `limits block_public_access`. Restrict the policy."
        } else if block.is_some_and(|block| block.block_public_policy) {
            "The policy is public, and the bucket's public access block has BlockPublicPolicy on. \
             Restrict the policy or change the block."
        } else {
            return Ok(());
        };
        if Policy::parse_for_bucket(text, name).is_ok_and(|policy| policy.is_public()) {
            return Err(S3Error::new(ErrorCode::AccessDenied, message));
        }
        Ok(())
    }

    /// Checks a new public ACL against the public access blocks of the deployment and the bucket.
    ///
    /// # Errors
    ///
    /// `AccessDenied` if either block rejects it.
    pub fn check_public_acl(self, bucket: Option<&Bucket>) -> Result<(), S3Error> {
        let block = bucket.and_then(|bucket| bucket.public_access_block);
        let message = if self.blocks_public_access {
            "The ACL is public, and this deployment blocks public access with the setting \
             `limits block_public_access`. Omit the ACL."
        } else if block.is_some_and(|block| block.block_public_acls) {
            "The ACL is public, and the bucket's public access block has BlockPublicAcls on. Omit \
             the ACL."
        } else {
            return Ok(());
        };
        Err(S3Error::new(ErrorCode::AccessDenied, message))
    }

    /// Returns the ACLs that apply to a private object of `bucket`, or `None` if its ACLs are
    /// disabled or ignored.
    pub fn effective_acls(self, bucket: &Bucket) -> Option<PublicAcls> {
        let block = bucket.public_access_block;
        let is_ignored =
            self.blocks_public_access || block.is_some_and(|block| block.ignore_public_acls);
        (bucket.has_acls() && !is_ignored).then_some(PublicAcls {
            bucket: bucket.public_acl,
            object: false,
        })
    }

    /// Returns the guardrails for changes. A standby must store whatever its primary has accepted.
    #[must_use]
    pub fn for_changes(self, state: &State) -> Self {
        if state.is_standby() {
            Self::default()
        } else {
            self
        }
    }

    /// Returns whether a public policy of this bucket must grant nothing to anonymous callers.
    pub fn restricts_public_policy(self, state: &State, name: &BucketName) -> bool {
        let bucket = state.buckets.get(name.as_str());
        let block = bucket.and_then(|bucket| bucket.public_access_block);
        self.blocks_public_access || block.is_some_and(|block| block.restrict_public_buckets)
    }
}

#[cfg(test)]
mod tests {
    use types::{DefaultRetention, RetentionMode};

    use super::*;

    fn with_max(period: &str) -> Guardrails {
        Guardrails {
            max_retention: RetentionPeriod::parse(period),
            ..Guardrails::default()
        }
    }

    #[test]
    fn retention_may_exceed_the_maximum_only_by_the_clock_skew() {
        let now = Timestamp::from_millis(5);
        for (excess_ms, expected) in [(CLOCK_SKEW_MAX_MS, true), (CLOCK_SKEW_MAX_MS + 1, false)] {
            let retention = Retention {
                mode: RetentionMode::Compliance,
                until: Timestamp::from_millis(86_400_005 + excess_ms),
            };
            assert_eq!(
                with_max("1d").check_retention(retention, now).is_ok(),
                expected
            );
        }
    }

    #[test]
    fn default_retention_must_fit_in_leap_years_and_in_others() {
        for (default, max, expected) in [
            ("1y", "1y", true),
            ("1y", "365d", false),
            ("1y", "366d", true),
            ("365d", "1y", true),
            ("366d", "1y", false),
            ("100y", "off", true),
        ] {
            let default_retention = Some(DefaultRetention {
                mode: RetentionMode::Compliance,
                period: RetentionPeriod::parse(default).unwrap(),
            });
            let result =
                with_max(max).check_default_retention(ObjectLockConfig { default_retention });
            assert_eq!(result.is_ok(), expected, "{default} in {max}");
        }
    }
}
