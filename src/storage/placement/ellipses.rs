//! Expansion of `{first...last}` patterns in drive arguments.

use crate::error::Error;

/// Maximum number of drives in one pattern. Bounds the memory that a typo can allocate.
pub(crate) const DRIVES_MAX: usize = 65_536;
/// Maximum of a pattern's length in bytes times its number of drives, which is about the size of
/// its expansion.
const EXPANSION_LEN_MAX: usize = 8 << 20;

/// Expands the ellipses in an argument. An argument without any expands to itself.
///
/// # Errors
///
/// Fails if an ellipsis is malformed or reversed, or if there are more than 65,536 results or
/// 8 MiB of them.
pub fn expand(argument: &str) -> Result<Vec<String>, Error> {
    if Pattern::is_pattern(argument) {
        Ok(Pattern::parse(argument)?.expand())
    } else {
        Ok(vec![argument.to_owned()])
    }
}

/// A parsed argument: alternating literal text and ranges.
#[derive(Debug)]
pub(crate) struct Pattern {
    /// The text before each range.
    prefixes: Vec<String>,
    /// The values of each range. Has the same length as `prefixes`.
    ranges: Vec<Vec<String>>,
    /// The text after the last range.
    suffix: String,
}

impl Pattern {
    /// Returns whether an argument must be parsed as a pattern.
    ///
    /// A stray brace counts, so that a mistyped ellipsis is rejected rather than used as a
    /// directory name.
    pub(crate) fn is_pattern(argument: &str) -> bool {
        argument.contains(['{', '}']) || argument.contains("...")
    }

    /// Parses a pattern. Every brace must belong to an ellipsis.
    pub(crate) fn parse(argument: &str) -> Result<Self, Error> {
        Self::parse_with(argument, |body| expand_range(argument, body))
    }

    /// Like [`Self::parse`], but also accepts lists such as `{a,c,f}`.
    pub(crate) fn parse_with_lists(argument: &str) -> Result<Self, Error> {
        Self::parse_with(argument, |body| {
            let items = || body.split(',').map(str::trim);
            if body.contains(',') && !items().any(|item| item.is_empty() || Self::is_pattern(item))
            {
                Ok(items().map(str::to_owned).collect())
            } else {
                expand_range(argument, body)
            }
        })
    }

    /// `expand` returns the values for the text between two braces.
    fn parse_with(
        argument: &str,
        expand: impl Fn(&str) -> Result<Vec<String>, Error>,
    ) -> Result<Self, Error> {
        let invalid = || Error::Ellipsis {
            argument: argument.to_owned(),
        };
        let mut prefixes = Vec::new();
        let mut ranges = Vec::new();
        let mut rest = argument;
        let mut drives = 1usize;
        while let Some((prefix, after)) = rest.split_once('{') {
            let (body, next) = after.split_once('}').ok_or_else(invalid)?;
            let values = expand(body)?;
            drives = drives.saturating_mul(values.len());
            if drives > max_drives(argument) {
                return Err(too_many_drives(argument));
            }
            prefixes.push(prefix.to_owned());
            ranges.push(values);
            rest = next;
        }
        let literal = prefixes.iter().map(String::as_str).chain([rest]);
        if ranges.is_empty() || literal.into_iter().any(Self::is_pattern) {
            return Err(invalid());
        }
        Ok(Self {
            prefixes,
            ranges,
            suffix: rest.to_owned(),
        })
    }

    /// Returns the number of drives that the pattern expands to.
    pub(crate) fn drive_count(&self) -> usize {
        self.ranges.iter().map(Vec::len).product()
    }

    /// Returns the length of the leftmost range, usually the host count, which constrains the set
    /// size.
    pub(crate) fn leftmost_len(&self) -> usize {
        self.ranges.first().map_or(1, Vec::len)
    }

    /// Returns all drives, with the leftmost range varying fastest.
    ///
    /// This order determines which drives share a set. With `host{1...2}/d{1...2}`, adjacent drives
    /// are on different hosts.
    pub(crate) fn expand(&self) -> Vec<String> {
        (0..self.drive_count())
            .map(|number| self.nth_drive(number))
            .collect()
    }

    fn nth_drive(&self, mut number: usize) -> String {
        let mut name = String::new();
        for (prefix, values) in self.prefixes.iter().zip(&self.ranges) {
            name.push_str(prefix);
            name.extend(values.get(number % values.len()).map(String::as_str));
            number /= values.len();
        }
        name.push_str(&self.suffix);
        name
    }
}

/// Returns the most drives to which a pattern of this length may expand.
fn max_drives(argument: &str) -> usize {
    DRIVES_MAX.min(EXPANSION_LEN_MAX / argument.len().max(1))
}

fn too_many_drives(argument: &str) -> Error {
    Error::TooManyDrives {
        argument: argument.to_owned(),
        max: max_drives(argument),
    }
}

/// Expands a range such as `1...4`.
///
/// Both bounds are hexadecimal if either is not a decimal number. Values are zero-padded to the
/// width of `last` if `last`, or a multi-digit `first`, starts with zero. `{0...15}` is thus not
/// padded, and matches the pod names of a Kubernetes stateful set.
fn expand_range(argument: &str, body: &str) -> Result<Vec<String>, Error> {
    let invalid = || Error::Ellipsis {
        argument: argument.to_owned(),
    };
    let (first, last) = body.split_once("...").ok_or_else(invalid)?;
    let parse_bounds = |radix| Some((parse_bound(first, radix)?, parse_bound(last, radix)?));
    let (hexadecimal, (from, to)) = match parse_bounds(10) {
        Some(bounds) => (false, bounds),
        None => (true, parse_bounds(16).ok_or_else(invalid)?),
    };
    if from > to {
        return Err(Error::EllipsisBackwards {
            argument: argument.to_owned(),
            first: first.to_owned(),
            last: last.to_owned(),
        });
    }
    if to - from >= max_drives(argument) as u64 {
        return Err(too_many_drives(argument));
    }
    let padded = last.starts_with('0') || (first.len() > 1 && first.starts_with('0'));
    let width = if padded { last.len() } else { 1 };
    let value = |number: u64| {
        if hexadecimal {
            format!("{number:0width$x}")
        } else {
            format!("{number:0width$}")
        }
    };
    Ok((from..=to).map(value).collect())
}

/// Parses a range bound. Unlike `from_str_radix`, it rejects `+1`, and upper-case digits because
/// values are formatted in lower case.
fn parse_bound(text: &str, radix: u32) -> Option<u64> {
    let is_digit = |byte: u8| byte.is_ascii_digit() || matches!(byte, b'a'..=b'f');
    if text.bytes().all(is_digit) {
        u64::from_str_radix(text, radix).ok()
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn expand(argument: &str) -> Vec<String> {
        Pattern::parse(argument).unwrap().expand()
    }

    #[test]
    fn rejects_malformed_ellipses() {
        let table = [
            "{1...",
            "1...4}",
            "{1..4}",
            "{...}",
            "{1...}",
            "{...4}",
            "{a...z}",
            "{1...4...5}",
            "{+1...4}",
            "{-1...4}",
            "{1...4",
            "d{1...4}}",
            "{{1...4}",
            "d{}",
            "d}{",
            "d...e",
            "{1...2}/x...y",
            "{A...F}",
            "{ 1...4}",
            "{99999999999999999999...99999999999999999999}",
        ];
        for argument in table {
            let error = Pattern::parse(argument).map(|pattern| pattern.expand());
            assert_eq!(
                error,
                Err(Error::Ellipsis {
                    argument: argument.to_owned()
                }),
                "{argument}"
            );
        }
    }

    #[test]
    fn rejects_reversed_and_oversized_ranges() {
        let backwards = Pattern::parse("d{4...1}").map(|pattern| pattern.expand());
        let error = backwards.unwrap_err();
        assert_eq!(
            error.to_string(),
            "invalid ellipsis in \"d{4...1}\": 4 is after 1"
        );
        for argument in [
            "d{0...65536}",
            "d{1...18446744073709551615}",
            "{1...300}{1...300}",
        ] {
            let error = Pattern::parse(argument)
                .map(|pattern| pattern.expand())
                .unwrap_err();
            assert_eq!(error, too_many_drives(argument), "{argument}");
        }
    }

    #[test]
    fn long_pattern_expands_to_fewer_drives() {
        let (long, zeros) = ("x".repeat(10_000), "0".repeat(10_000));
        assert_eq!(expand(&format!("/{long}{{1...800}}")).len(), 800);
        for argument in [
            format!("/{long}{{1...65536}}"),
            format!("/{{1...40}}{{1...40}}{long}"),
            format!("/{{1...{zeros}65536}}"),
        ] {
            let parsed = Pattern::parse(&argument).map(|pattern| pattern.drive_count());
            assert!(matches!(
                parsed,
                Err(Error::TooManyDrives { max: ..840, .. })
            ));
        }
    }

    #[test]
    fn leftmost_range_varies_fastest() {
        let names = expand("http://node{1...2}/d{1...3}");
        let expected = [
            "node1/d1", "node2/d1", "node1/d2", "node2/d2", "node1/d3", "node2/d3",
        ];
        assert_eq!(names, expected.map(|name| format!("http://{name}")));
        assert_eq!(
            expand("{1...2}{1...2}/{1...2}x"),
            [
                "11/1x", "21/1x", "12/1x", "22/1x", "11/2x", "21/2x", "12/2x", "22/2x"
            ]
        );
    }

    #[test]
    fn expands_decimal_hexadecimal_and_padded_ranges() {
        let table: [(&str, &[&str]); 9] = [
            ("d{1...3}", &["d1", "d2", "d3"]),
            ("d{8...11}", &["d8", "d9", "d10", "d11"]),
            ("d{08...11}", &["d08", "d09", "d10", "d11"]),
            (
                "d{0...10}",
                &[
                    "d0", "d1", "d2", "d3", "d4", "d5", "d6", "d7", "d8", "d9", "d10",
                ],
            ),
            ("d{1...03}", &["d01", "d02", "d03"]),
            ("d{001...2}", &["d1", "d2"]),
            ("d{8...b}", &["d8", "d9", "da", "db"]),
            ("d{0e...11f}", &[]),
            ("d{5...5}/x", &["d5/x"]),
        ];
        for (argument, expected) in table {
            if expected.is_empty() {
                let names = expand(argument);
                assert_eq!(names.first().map(String::as_str), Some("d00e"));
                assert_eq!(names.last().map(String::as_str), Some("d11f"));
            } else {
                assert_eq!(expand(argument), expected, "{argument}");
            }
        }
    }
}
