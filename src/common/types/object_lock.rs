//! Object lock: the retention and legal hold of a version, and a bucket's default retention (S3
//! User Guide, "Locking objects with Object Lock").
//!
//! The cluster state stores the serialisable types under their field and variant names.

use std::fmt;

use jiff::Span;
use serde::{Deserialize, Serialize};

use crate::time::Timestamp;

const DAY_MS: u64 = 24 * 3600 * 1000;

/// Determines who can end a retention early.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum RetentionMode {
    /// Callers with `s3:BypassGovernanceRetention` can.
    Governance,
    /// No caller can, including root.
    Compliance,
}

impl RetentionMode {
    /// Returns the name used in headers and XML.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Governance => "GOVERNANCE",
            Self::Compliance => "COMPLIANCE",
        }
    }

    /// Parses the upper-case name.
    pub fn parse(name: &str) -> Option<Self> {
        let modes = [Self::Governance, Self::Compliance];
        modes.into_iter().find(|mode| mode.as_str() == name)
    }
}

/// Protects a version from deletion until a date.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Retention {
    /// Who can end the retention early.
    pub mode: RetentionMode,
    /// The first instant at which the version can be deleted.
    pub until: Timestamp,
}

impl Retention {
    /// Returns whether this retention has the mode of `other` and lasts at least as long.
    pub fn extends(self, other: Self) -> bool {
        self.mode == other.mode && self.until >= other.until
    }

    /// Returns the days from `now` until the retention ends, rounded up.
    pub fn remaining_days(self, now: Timestamp) -> u64 {
        let remaining = self.until.as_millis().saturating_sub(now.as_millis());
        remaining.div_ceil(DAY_MS)
    }
}

/// The protection of one version. The default protects nothing.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ObjectLock {
    /// The retention, which may have expired.
    pub retention: Option<Retention>,
    /// Whether a legal hold is in place; `None` if its status was never set.
    pub legal_hold: Option<bool>,
}

impl ObjectLock {
    /// Returns whether a legal hold or a retention protects the version at `now`.
    pub fn is_active(&self, now: Timestamp) -> bool {
        self.legal_hold == Some(true)
            || self
                .retention
                .is_some_and(|retention| retention.until > now)
    }

    /// Returns whether neither a retention nor a legal hold status is set.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// The length of a retention.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum RetentionPeriod {
    /// A number of days.
    Days(u16),
    /// A number of calendar years.
    Years(u16),
}

impl RetentionPeriod {
    /// Parses a valid period in days or years, such as `30d` or `1y`.
    pub fn parse(text: &str) -> Option<Self> {
        let count = |units: [char; 2]| text.strip_suffix(units)?.parse::<u16>().ok();
        let days = count(['d', 'D']).map(Self::Days);
        let period = days.or_else(|| count(['y', 'Y']).map(Self::Years));
        period.filter(|period| period.is_valid())
    }

    /// Returns the length in days, without leap days.
    pub fn days(self) -> u32 {
        match self {
            Self::Days(days) => days.into(),
            Self::Years(years) => u32::from(years) * 365,
        }
    }

    /// Returns whether the period is no longer than `other`, whenever both begin.
    pub fn fits_in(self, other: Self) -> bool {
        let leap_days = match (self, other) {
            (Self::Years(years), Self::Days(_)) => years.div_ceil(4),
            _ => 0,
        };
        self.days() + u32::from(leap_days) <= other.days()
    }

    /// Returns whether the period is positive and at most 100 years, as S3 requires.
    pub fn is_valid(self) -> bool {
        matches!(self, Self::Days(1..=36_500) | Self::Years(1..=100))
    }

    /// Returns the end of a period that begins at `start`.
    pub fn end(self, start: Timestamp) -> Timestamp {
        let length_ms = match self {
            Self::Days(days) => Some(u64::from(days) * DAY_MS),
            Self::Years(years) => Span::new().try_years(years).ok().and_then(|span| {
                let start = start.to_utc();
                let length = start.saturating_add(span).duration_since(start);
                u64::try_from(length.as_millis()).ok()
            }),
        };
        let length_ms = length_ms.unwrap_or(u64::MAX);
        Timestamp::from_millis(start.as_millis().saturating_add(length_ms))
    }
}

impl fmt::Display for RetentionPeriod {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Days(days) => write!(f, "{days}d"),
            Self::Years(years) => write!(f, "{years}y"),
        }
    }
}

/// The retention of new versions whose request specifies none.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct DefaultRetention {
    /// The mode.
    pub mode: RetentionMode,
    /// The length, counted from the creation of the version.
    pub period: RetentionPeriod,
}

impl DefaultRetention {
    /// Returns the retention of a version that is created at `start`.
    pub fn starting_at(self, start: Timestamp) -> Retention {
        Retention {
            mode: self.mode,
            until: self.period.end(start),
        }
    }
}

/// The configuration of a bucket that has object lock enabled.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObjectLockConfig {
    /// The default retention, if any.
    pub default_retention: Option<DefaultRetention>,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn noon(year: i16, month: i16, day: i16) -> Timestamp {
        Timestamp::from_utc([year, month, day, 12, 0, 0]).unwrap()
    }

    #[test]
    fn years_are_calendar_years() {
        let end = |period: RetentionPeriod| period.end(noon(2027, 6, 1));
        assert_eq!(end(RetentionPeriod::Years(1)), noon(2028, 6, 1));
        assert_eq!(end(RetentionPeriod::Days(365)), noon(2028, 5, 31));
        assert!(end(RetentionPeriod::Years(u16::MAX)) > noon(9999, 1, 1));
    }
}
