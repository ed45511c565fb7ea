//! SigV4 timestamps, such as `20130524T000000Z`.

use types::Timestamp;

/// Parses a 16-character timestamp with a valid date from 1970 to 9999.
pub(crate) fn parse(text: &str) -> Option<Timestamp> {
    let (date, time) = text.strip_suffix('Z')?.split_once('T')?;
    let is_numeric = date.bytes().chain(time.bytes()).all(|b| b.is_ascii_digit());
    if date.len() != 8 || time.len() != 6 || !is_numeric {
        return None;
    }
    let number = |from: usize, to: usize| text.get(from..to)?.parse().ok();
    let year = number(0, 4)?;
    let month = number(4, 6)?;
    let day = number(6, 8)?;
    let hour = number(9, 11)?;
    let minute = number(11, 13)?;
    let second = number(13, 15)?;
    Timestamp::from_utc([year, month, day, hour, minute, second])
}

/// Formats a 16-character timestamp, truncated to whole seconds.
pub(super) fn format(at: Timestamp) -> String {
    at.to_utc().strftime("%Y%m%dT%H%M%SZ").to_string()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{any, proptest};

    use super::*;

    /// The last second of the year 9999, in Unix time.
    const SECS_MAX: u64 = 253_402_300_799;

    #[test]
    fn rejects_invalid_dates() {
        for bad in [
            "",
            "20130524T000000",
            "20130524 000000Z",
            "20130532T000000Z",
            "20130229T000000Z",
            "20131301T000000Z",
            "20130524T240000Z",
            "20161231T235960Z",
            "+0130524T000000Z",
            "19691231T235959Z",
        ] {
            assert_eq!(parse(bad), None, "{bad}");
        }
        let at = Timestamp::from_millis(1_369_353_600_000);
        assert_eq!(parse("20130524T000000Z"), Some(at));
        assert_eq!(
            parse("20000229T000000Z"),
            Some(Timestamp::from_millis(951_782_400_000))
        );
    }

    proptest! {
        #[test]
        fn every_second_round_trips(secs in 0..=SECS_MAX) {
            let at = Timestamp::from_millis(secs * 1000);
            assert_eq!(parse(&format(at)), Some(at));
        }

        #[test]
        fn no_text_panics(text in any::<String>(), millis in any::<u64>()) {
            let _ = (parse(&text), format(Timestamp::from_millis(millis)));
        }
    }
}
