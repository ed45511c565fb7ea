//! Calendar days in UTC.

use std::fmt;

use types::Timestamp;

const MILLIS_PER_DAY: u64 = 86_400_000;
/// How many whole months are kept before the current one.
const RETAINED_MONTHS: i32 = 13;

/// A day, counted from the Unix epoch. Displays as `YYYY-MM-DD`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Day(pub u64);

impl Day {
    /// Returns the day that contains `time`.
    pub fn of(time: Timestamp) -> Self {
        Self(time.as_millis() / MILLIS_PER_DAY)
    }

    /// Parses `YYYY-MM-DD`.
    pub fn parse(text: &str) -> Option<Self> {
        let numbers: Option<Vec<i16>> = text.split('-').map(|part| part.parse().ok()).collect();
        let [year, month, day] = numbers?.try_into().ok()?;
        let parsed = Self::of(Timestamp::from_utc([year, month, day, 0, 0, 0])?);
        (parsed.to_string() == text).then_some(parsed)
    }

    fn start(self) -> Timestamp {
        Timestamp::from_millis(self.0.saturating_mul(MILLIS_PER_DAY))
    }

    /// Returns the first day of the month that is `months` after this day's. Saturates.
    fn month_start(self, months: i32) -> Self {
        let date = self.start().to_utc();
        let index = i32::from(date.year()) * 12 + i32::from(date.month()) - 1 + months;
        let [year, month] = [index / 12, index % 12 + 1].map(|it| it.try_into().unwrap_or(0));
        let limit = if months > 0 {
            Self(self.0 + 1)
        } else {
            Self(0)
        };
        Timestamp::from_utc([year, month, 1, 0, 0, 0]).map_or(limit, Self::of)
    }

    /// Returns the first and the last day of this day's month.
    pub fn month(self) -> (Self, Self) {
        (self.month_start(0), Self(self.month_start(1).0 - 1))
    }

    /// Returns the month as `YYYY-MM`.
    pub fn month_name(self) -> String {
        self.start().to_utc().strftime("%Y-%m").to_string()
    }

    /// Returns the first day that is still kept on this one.
    pub fn oldest_retained(self) -> Self {
        self.month_start(-RETAINED_MONTHS)
    }
}

impl fmt::Display for Day {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.start().to_utc().strftime("%Y-%m-%d").fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn months_follow_the_calendar() {
        let day = |text| Day::parse(text).unwrap();
        assert_eq!(day("1970-01-02"), Day(1));
        assert_eq!(
            day("2028-02-10").month(),
            (day("2028-02-01"), day("2028-02-29"))
        );
        assert_eq!(day("2027-12-31").month().1, day("2027-12-31"));
        assert_eq!(day("2027-01-31").oldest_retained(), day("2025-12-01"));
        assert_eq!(Day(3).oldest_retained(), Day(0));
        for text in ["", "2027-02-30", "2027-1-01", "2027-01", "+2027-01-01"] {
            assert_eq!(Day::parse(text), None, "{text}");
        }
    }
}
