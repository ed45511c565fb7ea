//! The types of values: how each is parsed, and how help and errors describe it.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

use http::Uri;
use types::{RetentionPeriod, parse_bool, parse_duration, parse_size};

/// The allowed session durations: 15 minutes to 365 days.
pub const SESSION_DURATION_RANGE: RangeInclusive<Duration> =
    Duration::from_mins(15)..=Duration::from_hours(8760);

/// The kind of values that are always redacted.
pub(crate) const SECRET: &str = "secret";
/// The kind of values that are redacted if they may contain credentials.
pub(crate) const URL: &str = "url";

/// A type of values, with its range or choices.
pub(crate) struct Syntax<T> {
    /// The type's name in the help.
    pub(crate) kind: &'static str,
    /// Describes valid values in errors. It is derived from `kind` for choices.
    pub(crate) expected: &'static str,
    pub(crate) parse: fn(&str) -> Option<T>,
}

impl<T> Syntax<T> {
    pub(crate) const fn new(kind: &'static str, parse: fn(&str) -> Option<T>) -> Self {
        Self {
            kind,
            expected: "",
            parse,
        }
    }

    pub(crate) const fn expecting(self, expected: &'static str) -> Self {
        Self { expected, ..self }
    }
}

/// One of several words, in any case. Further spellings after `|` are accepted but not listed.
macro_rules! choice {
    ($first:literal => $first_value:expr $(, $word:literal $(| $alias:literal)* => $value:expr)+) => {
        Syntax::new(concat!($first $(, "|", $word)+), |text| {
            match text.to_ascii_lowercase().as_str() {
                $first => Some($first_value),
                $($word $(| $alias)* => Some($value),)+
                _ => None,
            }
        })
    };
}

macro_rules! number {
    () => {
        Syntax::new("number", |text| text.parse().ok()).expecting("a number")
    };
    (at most $max:literal) => {
        Syntax::new("number", |text| {
            text.parse().ok().filter(|number| *number <= $max)
        })
        .expecting(concat!("a number from 0 to ", $max))
    };
}

macro_rules! duration {
    (such as $example:literal $(, at least $min:literal)?) => {
        Syntax::new("duration", |text| {
            types::parse_duration(text)$(.filter(|time| Some(*time) >= types::parse_duration($min)))?
        })
        .expecting(concat!("a duration such as ", $example $(, ", and at least ", $min)?))
    };
    ($min:literal to $max:literal) => {
        Syntax::new("duration", |text| {
            let range = types::parse_duration($min)?..=types::parse_duration($max)?;
            types::parse_duration(text).filter(|time| range.contains(time))
        })
        .expecting(concat!("a duration from ", $min, " to ", $max))
    };
}

macro_rules! size {
    () => {
        Syntax::new("size", $crate::syntax::parse_size_with_unit)
            .expecting("a size such as 512KiB or 8MiB")
    };
    (at most $max:literal) => {
        Syntax::new("size", |text| {
            let max = types::parse_size($max)?;
            $crate::syntax::parse_size_with_unit(text).filter(|size| *size <= max)
        })
        .expecting(concat!("a size of at most ", $max))
    };
}

pub(crate) use {choice, duration, number, size};

/// Parses a size, but rejects a bare number: a limit of `8` is unlikely to mean bytes.
pub(crate) fn parse_size_with_unit(text: &str) -> Option<u64> {
    parse_size(text).filter(|_| text.ends_with(char::is_alphabetic))
}

/// Parses a comma-separated list of names.
pub fn parse_names(text: &str) -> BTreeSet<String> {
    let names = text.split(',').map(str::trim);
    let names = names.filter(|name| !name.is_empty());
    names.map(str::to_owned).collect()
}

/// Parses an HTTP or HTTPS URL.
pub fn parse_http_url(text: &str) -> Option<Uri> {
    let url: Uri = text.parse().ok()?;
    let is_http = matches!(url.scheme_str(), Some("http" | "https"));
    (is_http && url.host().is_some()).then_some(url)
}

/// Accepts text that consists of letters, digits and `punctuation`.
fn parse_word(text: &str, punctuation: &[u8]) -> Option<String> {
    let is_legal = |byte: u8| byte.is_ascii_alphanumeric() || punctuation.contains(&byte);
    text.bytes().all(is_legal).then(|| text.to_owned())
}

pub(crate) const fn switch() -> Syntax<bool> {
    Syntax::new("on|off", parse_bool)
}

/// Any text, which the help shows as `kind`. Its consumer may parse it further.
pub(crate) const fn text_as(kind: &'static str) -> Syntax<String> {
    Syntax::new(kind, |text| Some(text.to_owned()))
}

pub(crate) const fn text() -> Syntax<String> {
    text_as("string")
}

pub(crate) const fn secret() -> Syntax<String> {
    text_as(SECRET)
}

pub(crate) const fn url() -> Syntax<String> {
    text_as(URL)
}

pub(crate) const fn path() -> Syntax<PathBuf> {
    Syntax::new("path", |text| Some(text.into()))
}

pub(crate) const fn list() -> Syntax<BTreeSet<String>> {
    Syntax::new("csv", |text| Some(parse_names(text)))
}

pub(crate) const fn http_url() -> Syntax<Uri> {
    Syntax::new(URL, parse_http_url).expecting("a URL")
}

pub(crate) const fn https_url() -> Syntax<String> {
    Syntax::new(URL, |text| {
        (parse_http_url(text)?.scheme_str() == Some("https")).then(|| text.to_owned())
    })
    .expecting("a URL that begins with https://")
}

/// A URL to which paths can be appended. The result ends with a slash.
pub(crate) const fn base_url() -> Syntax<Uri> {
    Syntax::new(URL, |text| {
        let url = parse_http_url(&format!("{}/", text.trim_end_matches('/')));
        url.filter(|_| !text.contains(['?', '#', '@']))
    })
    .expecting("an HTTP(S) URL without a query")
}

/// Text that can become part of a URL path without escaping.
pub(crate) const fn url_path() -> Syntax<String> {
    Syntax::new("string", |text| parse_word(text, b"-_./"))
        .expecting("made of letters, digits and \"-_./\"")
}

pub(crate) const fn region_name() -> Syntax<String> {
    Syntax::new("string", |text| parse_word(text, b"-_"))
        .expecting("a region of letters, digits, '-' and '_'")
}

pub(crate) const fn session_duration() -> Syntax<Duration> {
    Syntax::new("duration", |text| {
        parse_duration(text).filter(|time| SESSION_DURATION_RANGE.contains(time))
    })
    .expecting("a duration from 15m to 8760h")
}

/// An interval of a notification target. Zero yields `None`.
pub(crate) const fn interval() -> Syntax<Option<Duration>> {
    Syntax::new("duration", |text| {
        // MinIO reads a bare number as seconds.
        let seconds = text.parse().ok().map(Duration::from_secs);
        let interval = seconds.or_else(|| parse_duration(text))?;
        let nonzero = (!interval.is_zero()).then_some(interval);
        (interval <= Duration::from_hours(12)).then_some(nonzero)
    })
    .expecting("a duration such as 30s, and at most 12h")
}

/// The pause between scrubs: `on` (continuous), `off` (never) or a number of months.
pub(crate) const fn scrub_interval() -> Syntax<Duration> {
    const MONTH: Duration = Duration::from_hours(30 * 24);
    Syntax::new("string", |text| match parse_bool(text) {
        Some(true) => Some(Duration::from_secs(1)),
        Some(false) => Some(Duration::MAX),
        None => {
            let months: u32 = text.strip_suffix('m')?.parse().ok()?;
            (1..=120).contains(&months).then(|| MONTH * months)
        }
    })
    .expecting("on, off, or months such as 1m")
}

/// A time to wait before an action. `off`, which disables the action, yields `None`.
pub(crate) const fn delay() -> Syntax<Option<Duration>> {
    Syntax::new("duration", |text| match text {
        _ if text.eq_ignore_ascii_case("off") => Some(None),
        _ => parse_duration(text)
            .filter(|delay| !delay.is_zero())
            .map(Some),
    })
    .expecting("off, or a duration such as 30m")
}

pub(crate) const fn retention() -> Syntax<Option<RetentionPeriod>> {
    Syntax::new("string", |text| match text {
        _ if text.eq_ignore_ascii_case("off") => Some(None),
        _ => RetentionPeriod::parse(text).map(Some),
    })
    .expecting("off, or a period such as 90d or 7y")
}
