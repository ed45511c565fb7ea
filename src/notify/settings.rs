//! The settings of one target.

use notify_targets::{SettingError, SettingKey, TargetConfig};
use store::{BacklogLimit, WhenFull};

use crate::name::TargetName;

/// The setting for the length of the backlog.
pub const LIMIT_KEY: &str = "queue_limit";

/// The setting that every kind of target has in addition to its own.
pub const OVERFLOW_KEY: SettingKey = SettingKey {
    name: "queue_overflow",
    default: "reject",
    kind: "reject|drop",
    description: "at queue_limit, reject the writes that match a rule, or drop their events",
};

/// The limit of a target without valid settings for it.
pub(crate) const DEFAULT_LIMIT: BacklogLimit = BacklogLimit {
    entries_max: 100_000,
    when_full: WhenFull::Refuse,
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
}

impl TargetSettings {
    /// Parses the values that `lookup` returns for keys such as `endpoint`.
    pub fn parse(name: TargetName, lookup: &dyn Fn(&str) -> Option<String>) -> Self {
        // Leaving out the limit makes `config` compare equal if only the limit changes.
        let without_limit = |key: &str| lookup(key).filter(|_| key != LIMIT_KEY);
        let config = TargetConfig::parse(name.kind, &without_limit);
        let (config, limit) = match parse_limit(lookup) {
            Ok(limit) => (config, limit),
            Err(error) => (Err(error), DEFAULT_LIMIT),
        };
        let defining_keys = ["enable", name.kind.endpoint_key()];
        Self {
            is_defined: defining_keys.into_iter().any(|key| lookup(key).is_some()),
            name,
            config,
            limit,
        }
    }
}

fn parse_limit(lookup: &dyn Fn(&str) -> Option<String>) -> Result<BacklogLimit, SettingError> {
    let invalid = |key, expected| SettingError {
        key,
        problem: format!("must be {expected}"),
    };
    let entries_max = match lookup(LIMIT_KEY).map(|text| text.parse()) {
        None | Some(Ok(0)) => DEFAULT_LIMIT.entries_max,
        Some(Ok(count)) => count,
        Some(Err(_)) => return Err(invalid(LIMIT_KEY, "a number of events")),
    };
    let when_full = match lookup(OVERFLOW_KEY.name).as_deref() {
        None | Some("reject") => WhenFull::Refuse,
        Some("drop") => WhenFull::Drop,
        Some(_) => return Err(invalid(OVERFLOW_KEY.name, "reject or drop")),
    };
    Ok(BacklogLimit {
        entries_max,
        when_full,
    })
}
