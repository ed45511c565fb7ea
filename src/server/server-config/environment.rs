//! Sources of environment variables: the process, a file, or a map in tests.

use std::collections::BTreeMap;

/// A source of variables.
pub trait Environment {
    /// Returns the value of `name`, if it is set and valid UTF-8.
    fn variable(&self, name: &str) -> Option<String>;

    /// Returns the names of all variables, in any order.
    fn names(&self) -> Vec<String>;
}

/// The environment of this process.
#[derive(Debug, Clone, Copy)]
pub struct ProcessEnvironment;

impl Environment for ProcessEnvironment {
    fn variable(&self, name: &str) -> Option<String> {
        std::env::var(name).ok()
    }

    fn names(&self) -> Vec<String> {
        std::env::vars_os()
            .filter_map(|(name, _)| name.into_string().ok())
            .collect()
    }
}

impl Environment for BTreeMap<String, String> {
    fn variable(&self, name: &str) -> Option<String> {
        self.get(name).cloned()
    }

    fn names(&self) -> Vec<String> {
        self.keys().cloned().collect()
    }
}

/// Parses `KEY=VALUE` lines in the style of shells and systemd.
///
/// Supports `#` and `;` comments, an optional `export`, spaces around `=`, and one pair of quotes
/// with an optional comment after it. The error is the number of the invalid line.
pub(crate) fn parse_file(text: &str) -> Result<BTreeMap<String, String>, usize> {
    let mut variables = BTreeMap::new();
    // With only carriage returns as line ends, a first comment would hide all variables.
    let lines = text.lines().flat_map(|line| line.split('\r'));
    for (number, line) in (1..).zip(lines) {
        let line = line.trim();
        if line.is_empty() || line.starts_with(['#', ';']) {
            continue;
        }
        let (name, value) = line.split_once('=').ok_or(number)?;
        let name = match Vec::from_iter(name.split_whitespace())[..] {
            [name] | ["export", name] => name,
            _ => return Err(number),
        };
        // Other programs that share the file may have dots and dashes in their names.
        let legal = |byte: u8| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte);
        if !name.bytes().all(legal) {
            return Err(number);
        }
        variables.insert(name.to_owned(), unquote(value.trim()).to_owned());
    }
    Ok(variables)
}

fn unquote(value: &str) -> &str {
    let inside = |quote| {
        let rest = value.strip_prefix(quote)?;
        let commented = rest.split_once(quote);
        let is_comment =
            |after: &str| after.starts_with([' ', '\t']) && after.trim_start().starts_with('#');
        match commented.filter(|(_, after)| is_comment(after)) {
            Some((inside, _)) => Some(inside),
            None => rest.strip_suffix(quote),
        }
    };
    inside('"').or_else(|| inside('\'')).unwrap_or(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_number_of_invalid_line() {
        for (text, line) in [("A=1\nB\n", 2), ("=1", 1), ("\n# c\nA B=1", 3)] {
            assert_eq!(parse_file(text), Err(line), "{text}");
        }
    }

    #[test]
    fn parses_shell_style_files() {
        let text = "# comment\n\nA=1\nexport B=\"two words\"\r\nC='a=b'\n  D = \nE=\"\n";
        let variables = parse_file(text).unwrap();
        let expected = [
            ("A", "1"),
            ("B", "two words"),
            ("C", "a=b"),
            ("D", ""),
            ("E", "\""),
        ];
        assert!(
            variables
                .iter()
                .map(|(key, value)| (key.as_str(), value.as_str()))
                .eq(expected)
        );
    }

    #[test]
    fn trailing_comment_requires_quoted_value() {
        let variables = parse_file("A=\"/data\" # \"mine\"\nB='a # b'\nC=a #b").unwrap();
        assert!(variables.values().eq(["/data", "a # b", "a #b"]));
    }
}
