//! The time formats of S3, in UTC.
//!
//! The parsers split the text themselves, because those of `jiff` accept other inputs than S3 does.

use jiff::fmt::rfc2822::DateTimeParser;
use jiff::fmt::temporal::DateTimePrinter;
use types::{NanoTimestamp, Timestamp};

const MONTHS: [&str; 12] = [
    "Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec",
];

/// Formats a time as in S3's XML: `2009-10-12T17:50:30.000Z`.
pub fn iso8601(at: Timestamp) -> String {
    let mut out = String::new();
    push_iso8601(&mut out, at);
    out
}

/// Appends [`iso8601`] without a temporary string, because a listing page has up to 1,000 times.
pub(crate) fn push_iso8601(out: &mut String, at: Timestamp) {
    DateTimePrinter::new()
        .precision(Some(3))
        .print_datetime(&at.to_utc(), &mut *out)
        .expect("writing to a String cannot fail");
    out.push('Z');
}

/// Formats a time with nine fractional digits: `2009-10-12T17:50:30.000000001Z`.
pub fn iso8601_nanos(at: NanoTimestamp) -> String {
    let millis = iso8601(at.to_timestamp());
    format!(
        "{}{:06}Z",
        millis.trim_end_matches('Z'),
        at.submilli_nanos()
    )
}

/// Formats an HTTP date, such as `Mon, 12 Oct 2009 17:50:30 GMT` (RFC 9110, section 5.6.7),
/// truncated to seconds.
pub fn http_date(at: Timestamp) -> String {
    at.to_utc().strftime("%a, %d %b %Y %T GMT").to_string()
}

/// Parses the three date formats of RFC 9110, section 5.6.7. The weekday is ignored, and two-digit
/// years map to 1970 to 2069.
pub fn parse_http_date(text: &str) -> Option<Timestamp> {
    let (date, clock) = split_http_date(text)?;
    to_timestamp(date, clock)
}

/// Like [`parse_http_date`], but returns the Unix epoch for a valid date before it.
pub(crate) fn parse_http_date_saturating(text: &str) -> Option<Timestamp> {
    let ([year, month, day], clock) = split_http_date(text)?;
    if year >= 1970 {
        return to_timestamp([year, month, day], clock);
    }
    // The calendar repeats every 400 years, so this validates the date.
    to_timestamp([year + 2000, month, day], clock)?;
    Some(Timestamp::from_millis(0))
}

/// Returns the year, month and day of an HTTP date, and its `HH:MM:SS`.
fn split_http_date(text: &str) -> Option<([i16; 3], &str)> {
    let words: Vec<&str> = text
        .split([' ', ',', '-'])
        .filter(|word| !word.is_empty())
        .collect();
    let (day, month, year, clock) = match words.as_slice() {
        [_, day, month, year, clock, "GMT" | "UTC"] => (day, month, year, clock),
        [_, month, day, clock, year] if year.len() == 4 => (day, month, year, clock),
        _ => return None,
    };
    let year = match (year.len(), number(year)?) {
        (4, year) => year,
        (2, year) if year < 70 => 2000 + year,
        (2, year) => 1900 + year,
        _ => return None,
    };
    let month = MONTHS.iter().position(|name| name == month)?;
    Some(([year, i16::try_from(month).ok()? + 1, number(day)?], clock))
}

/// Parses the `Date` of a signed request: an HTTP date, an RFC 2822 date in any zone, or ISO 8601.
pub fn parse_request_date(text: &str) -> Option<Timestamp> {
    let parse_rfc2822 = || {
        let parser = DateTimeParser::new().relaxed_weekday(true);
        let millis = parser.parse_timestamp(text).ok()?.as_millisecond();
        millis.try_into().ok().map(Timestamp::from_millis)
    };
    parse_http_date(text)
        .or_else(parse_rfc2822)
        .or_else(|| parse_iso8601(text))
}

/// Parses `2009-10-12T17:50:30Z`, or the same with a UTC offset. An optional fraction of up to nine
/// digits is truncated to milliseconds.
pub fn parse_iso8601(text: &str) -> Option<Timestamp> {
    split_iso8601(text).map(|(time, _)| time)
}

/// Like [`parse_iso8601`], but keeps the whole fraction.
pub fn parse_iso8601_nanos(text: &str) -> Option<NanoTimestamp> {
    split_iso8601(text).and_then(|(time, nanos)| NanoTimestamp::from_parts(time, nanos))
}

/// Returns a time, and the nanoseconds within its millisecond.
fn split_iso8601(text: &str) -> Option<(Timestamp, u32)> {
    let (text, offset_ms) = split_offset(text)?;
    let (date, clock) = text.split_once('T')?;
    let (clock, fraction) = clock.split_once('.').unwrap_or((clock, "0"));
    if fraction.is_empty() || fraction.len() > 9 || !fraction.bytes().all(|b| b.is_ascii_digit()) {
        return None;
    }
    let nanos: u32 = format!("{fraction:0<9}").parse().ok()?;
    let millis = to_timestamp(three_numbers(date, '-')?, clock)?.as_millis();
    let millis = millis.checked_add_signed(i64::from(nanos / 1_000_000) - offset_ms)?;
    Some((Timestamp::from_millis(millis), nanos % 1_000_000))
}

/// Combines a date with `HH:MM:SS`. A leap second counts as the second before it.
fn to_timestamp([year, month, day]: [i16; 3], clock: &str) -> Option<Timestamp> {
    let [hour, minute, second] = three_numbers(clock, ':')?;
    let second = if second == 60 { 59 } else { second };
    Timestamp::from_utc([year, month, day, hour, minute, second])
}

/// Parses exactly three numbers.
fn three_numbers(text: &str, separator: char) -> Option<[i16; 3]> {
    let mut fields = text.splitn(3, separator).map(number);
    Some([fields.next()??, fields.next()??, fields.next()??])
}

/// Splits off the zone (`Z` or `+02:00`) and returns it as milliseconds ahead of UTC.
fn split_offset(text: &str) -> Option<(&str, i64)> {
    if let Some(text) = text.strip_suffix('Z') {
        return Some((text, 0));
    }
    let (local, offset) = text.rsplit_once(['+', '-'])?;
    let (hours, minutes) = offset.split_once(':')?;
    let hours = number(hours).filter(|hours| *hours < 24)?;
    let minutes = number(minutes).filter(|minutes| *minutes < 60)?;
    let millis = i64::from(hours * 60 + minutes) * 60_000;
    Some((local, if text.contains('+') { millis } else { -millis }))
}

/// Parses one to four digits.
fn number(text: &str) -> Option<i16> {
    if text.len() > 4 || !text.bytes().all(|b| b.is_ascii_digit()) {
        return None;
    }
    text.parse().ok()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{any, proptest};

    use super::*;

    /// The last instant with a four-digit year: 9999-12-31T23:59:59.999Z.
    const MILLIS_MAX: u64 = 253_402_300_799_999;

    fn secs(secs: u64) -> Timestamp {
        Timestamp::from_millis(secs * 1000)
    }

    #[test]
    fn nanoseconds_round_trip_until_their_range_ends() {
        let time = parse_iso8601_nanos("1970-01-01T01:00:01.00200003+01:00").unwrap();
        assert_eq!(time.as_nanos(), 1_002_000_030);
        assert_eq!(iso8601_nanos(time), "1970-01-01T00:00:01.002000030Z");
        assert_eq!(parse_iso8601_nanos("2555-01-01T00:00:00Z"), None);
    }

    #[test]
    fn rejects_invalid_dates() {
        for bad in [
            "",
            "Mon, 12 Oct 2009 17:50:30",
            "Mon, 32 Oct 2009 17:50:30 GMT",
            "Mon, 12 Okt 2009 17:50:30 GMT",
            "Sun, 29 Feb 2009 17:50:30 GMT",
            "Mon, 12 Oct 2009 24:00:00 GMT",
            "Mon, 12 Oct 1969 10:00:00 GMT",
            "Mon, 12 Oct 2009 17:50:30:11 GMT",
            "1700000000",
        ] {
            assert_eq!(parse_http_date(bad), None, "{bad}");
        }
        for bad in [
            "2009-10-12",
            "2009-13-12T00:00:00Z",
            "2009-10-12T00:00:00",
            "2009-10-12T00:00:00.Z",
        ] {
            assert_eq!(parse_iso8601(bad), None, "{bad}");
        }
    }

    #[test]
    fn leap_second_counts_as_previous_second() {
        let parsed = parse_iso8601("2016-12-31T23:59:60Z");
        assert_eq!(parsed, Some(secs(1_483_228_799)));
        assert_eq!(parse_iso8601("2016-12-31T23:59:61Z"), None);
    }

    #[test]
    fn formatting_saturates_at_end_of_year_9999() {
        for at in [MILLIS_MAX + 1, u64::MAX].map(Timestamp::from_millis) {
            assert_eq!(iso8601(at), "9999-12-31T23:59:59.999Z");
            assert_eq!(http_date(at), "Fri, 31 Dec 9999 23:59:59 GMT");
        }
    }

    #[test]
    fn parses_utc_offsets() {
        for text in ["1994-11-06T10:49:37+02:00", "1994-11-05T23:19:37.0-09:30"] {
            assert_eq!(parse_iso8601(text), Some(secs(784_111_777)), "{text}");
        }
    }

    #[test]
    fn parses_all_three_http_date_formats() {
        for text in [
            "Sun, 06 Nov 1994 08:49:37 GMT",
            "Sunday, 06-Nov-94 08:49:37 GMT",
            "Sun Nov  6 08:49:37 1994",
        ] {
            assert_eq!(parse_http_date(text), Some(secs(784_111_777)), "{text}");
        }
        assert_eq!(
            http_date(secs(784_111_777)),
            "Sun, 06 Nov 1994 08:49:37 GMT"
        );
    }

    #[test]
    fn request_dates_may_have_any_zone() {
        for text in [
            "Sunday, 06-Nov-94 08:49:37 GMT",
            "Sun, 06 Nov 1994 08:49:37 -0000",
            "Sun, 6 Nov 1994 10:49:37 +0200",
            "06 Nov 1994 03:49:37 EST",
            "1994-11-06T08:49:37Z",
        ] {
            assert_eq!(parse_request_date(text), Some(secs(784_111_777)), "{text}");
        }
    }

    #[test]
    fn formats_known_timestamps() {
        let table = [
            (0, "1970-01-01T00:00:00.000Z"),
            (951_782_400_000, "2000-02-29T00:00:00.000Z"),
            (1_255_369_830_000, "2009-10-12T17:50:30.000Z"),
            (4_107_542_399_001, "2100-02-28T23:59:59.001Z"),
            (4_107_542_400_000, "2100-03-01T00:00:00.000Z"),
            (MILLIS_MAX, "9999-12-31T23:59:59.999Z"),
        ];
        for (millis, text) in table {
            let at = Timestamp::from_millis(millis);
            assert_eq!(iso8601(at), text);
            assert_eq!(parse_iso8601(text), Some(at));
        }
        assert_eq!(
            http_date(secs(1_255_369_830)),
            "Mon, 12 Oct 2009 17:50:30 GMT"
        );
    }

    proptest! {
        #[test]
        fn every_instant_round_trips(millis in 0..=MILLIS_MAX) {
            let at = Timestamp::from_millis(millis);
            assert_eq!(parse_iso8601(&iso8601(at)), Some(at));
            assert_eq!(parse_http_date(&http_date(at)), Some(secs(at.as_secs())));
        }

        #[test]
        fn no_text_panics(text in any::<String>(), millis in any::<u64>()) {
            let _ = (parse_http_date(&text), parse_iso8601(&text), parse_request_date(&text));
            let _ = (iso8601(Timestamp::from_millis(millis)), http_date(Timestamp::from_millis(millis)));
        }
    }
}
