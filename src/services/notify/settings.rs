//! The settings of one target.

use notify_targets::{SettingError, TargetConfig, Values};
use settings::Overflow;
use settings::table::target;
use store::{BacklogLimit, WhenFull};

use crate::name::TargetName;

/// The limit of a target without valid settings for it.
pub(crate) const DEFAULT_LIMIT: BacklogLimit = BacklogLimit {
    entries_max: 100_000,
    only_if_nearly_full: true,
    when_full: WhenFull::Drop,
};

/// What a node's variables and the stored settings specify for one target.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TargetSettings {
    /// The target.
    pub name: TargetName,
    /// How to connect, or `None` if the target is disabled.
    pub config: Result<Option<TargetConfig>, SettingError>,
    /// `false` if only limits are set, as on a node that lacks the target's variables.
    pub is_defined: bool,
    /// It also applies while the target is disabled or undefined.
    pub(crate) limit: BacklogLimit,
    /// The patterns of the buckets that may use the target. They apply in any state, too.
    pub(crate) buckets: Vec<String>,
}

impl TargetSettings {
    /// Parses the values that `lookup` returns for keys such as `endpoint`.
    pub fn parse(name: TargetName, lookup: &dyn Fn(&str) -> Option<String>) -> Self {
        // Leaving out the limit makes `config` compare equal if only the limit changes.
        let without_limit = |key: &str| lookup(key).filter(|_| key != target::QUEUE_LIMIT.name);
        let config = TargetConfig::parse(name.kind, &without_limit);
        let (limit, error) = parse_limit(lookup);
        let (buckets, buckets_error) = parse_buckets(lookup);
        let config = error.or(buckets_error).map_or(config, Err);
        let defining_keys = [target::ENABLE.name, name.kind.endpoint_key()];
        Self {
            is_defined: defining_keys.into_iter().any(|key| lookup(key).is_some()),
            name,
            config,
            limit,
            buckets,
        }
    }

    /// Returns whether a bucket may send events to the target.
    pub(crate) fn allows_bucket(&self, bucket: &str) -> bool {
        self.buckets
            .iter()
            .any(|pattern| pattern == "*" || auth::wildcard_match(pattern, bucket))
    }
}

/// Returns the valid bucket patterns, and an error if there are others.
fn parse_buckets(lookup: &dyn Fn(&str) -> Option<String>) -> (Vec<String>, Option<SettingError>) {
    let text = lookup(target::BUCKETS.name).filter(|text| !text.is_empty());
    let patterns = text
        .as_deref()
        .unwrap_or("*")
        .split(',')
        .map(|pattern| pattern.trim().to_owned());
    let is_allowed = |character| matches!(character, 'a'..='z' | '0'..='9' | '.' | '-' | '*');
    let (valid, invalid): (Vec<_>, Vec<_>) =
        patterns.partition(|pattern| !pattern.is_empty() && pattern.chars().all(is_allowed));
    let error = invalid.first().map(|_| SettingError {
        key: target::BUCKETS.name,
        problem: "must be bucket names or patterns with *, separated by commas".to_owned(),
    });
    (valid, error)
}

/// Returns the limit and the first invalid setting, whose default applies instead.
fn parse_limit(lookup: &dyn Fn(&str) -> Option<String>) -> (BacklogLimit, Option<SettingError>) {
    let count = Values(lookup).optional(&target::QUEUE_LIMIT);
    let policy = Values(lookup).optional(&target::QUEUE_OVERFLOW);
    let chosen = policy.clone().unwrap_or_default();
    let entries_max = match count {
        Ok(None | Some(0)) | Err(_) => DEFAULT_LIMIT.entries_max,
        Ok(Some(count)) if chosen.is_some() => count,
        // Settings for MinIO often have a limit such as 10, which any burst of writes exceeds.
        Ok(Some(count)) => count.max(DEFAULT_LIMIT.entries_max),
    };
    let when_full = match chosen {
        Some(Overflow::Reject) => WhenFull::Refuse,
        Some(Overflow::Drop) | None => WhenFull::Drop,
    };
    (
        BacklogLimit {
            entries_max,
            only_if_nearly_full: !matches!(count, Ok(Some(1..))),
            when_full,
        },
        count.and(policy).err(),
    )
}

#[cfg(test)]
mod tests {
    use WhenFull::{Drop, Refuse};

    use super::*;

    /// Returns the limit while the drives have room, the policy and the invalid key.
    fn parse(settings: &str) -> (Option<u64>, WhenFull, Option<&'static str>) {
        let lookup = |key: &str| {
            let mut pairs = settings.split(' ').filter_map(|pair| pair.split_once('='));
            Some(pairs.find(|pair| pair.0 == key)?.1.to_owned())
        };
        let name = TargetName::parse_arn("arn:minio:sqs::a:webhook").unwrap();
        let TargetSettings { limit, config, .. } = TargetSettings::parse(name, &lookup);
        (
            (!limit.only_if_nearly_full).then_some(limit.entries_max),
            limit.when_full,
            config.err().map(|error| error.key),
        )
    }

    #[test]
    fn bucket_list_allows_only_matches_even_if_it_is_invalid() {
        for (list, expected, is_valid) in [
            ("", [true, true, true], true),
            ("logs, team-*", [true, false, true], true),
            ("logs,team/*", [true, false, false], false),
            (",", [false, false, false], false),
        ] {
            let name = TargetName::parse_arn("arn:minio:sqs::a:webhook").unwrap();
            let settings =
                TargetSettings::parse(name, &|key| (key == "buckets").then(|| list.into()));
            let allowed = ["logs", "logs2", "team-a"].map(|bucket| settings.allows_bucket(bucket));
            assert_eq!(
                (allowed, settings.config.is_ok()),
                (expected, is_valid),
                "{list}"
            );
        }
    }

    #[test]
    fn small_limit_applies_only_with_an_explicit_policy() {
        for (settings, limit, policy) in [
            ("", None, Drop),
            ("queue_limit=10", Some(100_000), Drop),
            ("queue_limit=10 queue_overflow=", Some(100_000), Drop),
            ("queue_limit=100001", Some(100_001), Drop),
            ("queue_limit=10 queue_overflow=drop", Some(10), Drop),
            ("queue_limit=10 queue_overflow=reject", Some(10), Refuse),
            ("queue_limit=0 queue_overflow=reject", None, Refuse),
            ("enable=off queue_overflow=reject", None, Refuse),
        ] {
            assert_eq!(parse(settings), (limit, policy, None), "{settings}");
        }
    }

    #[test]
    fn invalid_setting_does_not_reset_the_other() {
        let parsed = parse("queue_limit=-1 queue_overflow=reject");
        assert_eq!(parsed, (None, Refuse, Some("queue_limit")));
        let parsed = parse("queue_limit=200000 queue_overflow=block");
        assert_eq!(parsed, (Some(200_000), Drop, Some("queue_overflow")));
    }
}
