//! Parses command-line drive arguments into groups of drives.

use std::collections::HashSet;
use std::ops::RangeInclusive;

use crate::ellipses::Pattern;
use crate::error::Error;

/// The set sizes to choose from.
const SET_DRIVES: RangeInclusive<usize> = 2..=16;

/// The drives of one pattern, or of adjacent plain paths.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DriveGroup<D = String> {
    /// The command-line arguments, separated by spaces.
    pub args: String,
    /// The drives, in order.
    pub drives: Vec<D>,
    /// The width of a layout over these drives alone, from 1 to 16.
    pub width: u8,
    /// Whether the operator has set that width.
    pub is_width_set: bool,
    /// Why the group cannot be part of a new deployment. It may still be part of an existing one.
    pub problem: Option<Error>,
}

/// Parses drive arguments into groups. `set_drives` overrides the automatic width.
///
/// # Errors
///
/// Fails if an argument is empty or malformed, or a drive appears twice.
pub fn parse_groups(
    arguments: &[String],
    set_drives: Option<usize>,
) -> Result<Vec<DriveGroup>, Error> {
    if arguments.is_empty() {
        return Err(Error::NoDrives);
    }
    if arguments.iter().any(|argument| argument.trim().is_empty()) {
        return Err(Error::EmptyArgument);
    }
    let is_plain = |argument: &String| !Pattern::is_pattern(argument);
    let mut groups = Vec::new();
    for adjacent in arguments.chunk_by(|one, next| is_plain(one) && is_plain(next)) {
        let args = adjacent.join(" ");
        let (drives, leftmost) = if adjacent.iter().all(is_plain) {
            (adjacent.to_vec(), None)
        } else {
            let pattern = Pattern::parse(&args)?;
            (pattern.expand(), Some(pattern.leftmost_len()))
        };
        // Beside other groups, a single drive does not determine the width.
        let requested = set_drives.filter(|_| drives.len() > 1 || arguments.len() == 1);
        let width = choose_set_size(&args, drives.len(), leftmost, requested);
        // A stray word on the command line must not become a drive.
        let is_word = |argument: &String| {
            !(argument.starts_with('/') || argument.starts_with("./") || argument.contains("://"))
        };
        let is_stray = leftmost.is_none() && !groups.is_empty() && adjacent.iter().any(is_word);
        let problem = is_stray
            .then_some(Error::MixedArguments)
            .or(width.clone().err());
        let width = width.or_else(|_| choose_set_size(&args, drives.len(), leftmost, None))?;
        groups.push(DriveGroup {
            args,
            drives,
            width: u8::try_from(width).unwrap_or(u8::MAX),
            is_width_set: set_drives.is_some(),
            problem,
        });
    }
    let mut seen = HashSet::new();
    for drive in groups.iter().flat_map(|group| &group.drives) {
        if !seen.insert(drive.as_str()) {
            return Err(Error::Duplicate {
                drive: drive.clone(),
            });
        }
    }
    Ok(groups)
}

/// Parses a pool of a configuration file, whose arguments form one group.
///
/// # Errors
///
/// Fails if there is no argument, or one is empty or malformed.
pub fn parse_pool(arguments: &[String], set_drives: Option<usize>) -> Result<DriveGroup, Error> {
    let mut drives = Vec::new();
    for argument in arguments {
        if argument.trim().is_empty() {
            return Err(Error::EmptyArgument);
        } else if Pattern::is_pattern(argument) {
            drives.extend(Pattern::parse_with_lists(argument)?.expand());
        } else {
            drives.push(argument.clone());
        }
    }
    if drives.is_empty() {
        return Err(Error::NoDrives);
    }
    let hosts: HashSet<&str> = drives
        .iter()
        .filter_map(|drive| drive.split_once("://")?.1.split('/').next())
        .collect();
    let hosts = Some(hosts.len()).filter(|hosts| *hosts > 0);
    let args = arguments.join(" ");
    let width = choose_set_size(&args, drives.len(), hosts, set_drives);
    let problem = width.clone().err();
    let width = width.unwrap_or_else(|_| automatic_set_size(drives.len(), hosts));
    Ok(DriveGroup {
        args,
        drives,
        width: u8::try_from(width).unwrap_or(u8::MAX),
        is_width_set: set_drives.is_some(),
        problem,
    })
}

/// Returns the drives that `arguments` name, with all ellipses expanded.
///
/// # Errors
///
/// Fails if an argument is empty or malformed.
pub fn expand_drives(arguments: &[String]) -> Result<Vec<String>, Error> {
    let mut drives = Vec::new();
    for argument in arguments.chunks(1) {
        let groups = parse_groups(argument, None)?.into_iter();
        drives.extend(groups.flat_map(|group| group.drives));
    }
    Ok(drives)
}

/// Validates the `requested` set size, or chooses one.
fn choose_set_size(
    argument: &str,
    drives: usize,
    leftmost: Option<usize>,
    requested: Option<usize>,
) -> Result<usize, Error> {
    if let Some(requested) = requested {
        let single_drive = requested == 1 && drives == 1;
        if single_drive || (SET_DRIVES.contains(&requested) && requested <= drives) {
            return Ok(requested);
        }
        let argument = argument.to_owned();
        return Err(Error::SetSize {
            argument,
            drives,
            set_drives: requested,
        });
    }
    Ok(automatic_set_size(drives, leftmost))
}

/// Returns the largest set size that divides `drives`.
///
/// It is also a multiple or divisor of the leftmost range's length, so that all hosts of a set
/// contribute equally many drives. A single drive forms a set of one. If there is no such size, or it
/// would have only one parity drive although many drives are available, the largest is chosen.
pub(crate) fn automatic_set_size(drives: usize, leftmost: Option<usize>) -> usize {
    if drives == 1 {
        return 1;
    }
    let symmetric = |size: &usize| match leftmost {
        None => true,
        Some(hosts) if hosts > *size => hosts.is_multiple_of(*size),
        Some(hosts) => size.is_multiple_of(hosts),
    };
    let mut divisors = SET_DRIVES.rev().filter(|size| drives.is_multiple_of(*size));
    let largest = *SET_DRIVES.end();
    let size = divisors
        .find(symmetric)
        .filter(|size| *size >= 4 || drives <= largest);
    size.unwrap_or(largest)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(line: &str, set_drives: Option<usize>) -> Result<Vec<DriveGroup>, Error> {
        let arguments: Vec<_> = line.split_whitespace().map(str::to_owned).collect();
        let groups = parse_groups(&arguments, set_drives)?;
        let problem = groups.iter().find_map(|group| group.problem.clone());
        problem.map_or(Ok(groups), Err)
    }

    fn shape(line: &str, set_drives: Option<usize>) -> Vec<(usize, usize)> {
        let shape = |group: &DriveGroup| {
            let width = usize::from(group.width);
            (group.drives.len().div_ceil(width), width)
        };
        read(line, set_drives).unwrap().iter().map(shape).collect()
    }

    #[test]
    fn invalid_arguments_give_one_line_errors() {
        let table = [
            ("", None, "no drives: specify at least one directory"),
            (
                "/b{1...4} /a word",
                None,
                "a word that may not be a drive follows a {1...n} pattern: remove it, or write it as an absolute path or with ./",
            ),
            ("/a /b /a", None, "drive \"/a\" is named twice"),
            ("/a{1...4} /a{4...7}", None, "drive \"/a4\" is named twice"),
            (
                "/d{1...8}",
                Some(9),
                "8 drives of \"/d{1...8}\" cannot form sets of 9 drives",
            ),
            (
                "/d{1...32}",
                Some(32),
                "32 drives of \"/d{1...32}\" cannot form sets of 32 drives",
            ),
            (
                "/d{1...8}",
                Some(0),
                "8 drives of \"/d{1...8}\" cannot form sets of 0 drives",
            ),
            (
                "/d{1...8}",
                Some(1),
                "8 drives of \"/d{1...8}\" cannot form sets of 1 drives",
            ),
            (
                "/d{1...",
                None,
                "invalid ellipsis in \"/d{1...\": write {first...last}, decimal or hexadecimal",
            ),
        ];
        for (line, set_drives, message) in table {
            assert_eq!(
                read(line, set_drives).unwrap_err().to_string(),
                message,
                "{line}"
            );
        }
        assert_eq!(
            parse_groups(&[" ".to_owned()], None),
            Err(Error::EmptyArgument)
        );
    }

    #[test]
    fn automatic_set_sizes_are_stable() {
        // (arguments, sets, drives per set)
        let table = [
            ("/d{1...27}", 3, 9),
            ("/d{1...17}", 2, 16),
            ("h{1...17}/d{1...52}", 56, 16),
            ("/d{1...34}", 3, 16),
            ("h{1...3}/d{1...7}", 2, 16),
            ("/d{1...25}", 5, 5),
            ("/d{1...24}", 2, 12),
            ("h{1...3}/d{1...180}", 36, 15),
            ("h{1...2}/d{1...180}", 30, 12),
            ("h{1...11}/d{1...8}", 8, 11),
            ("/d{1...64}", 4, 16),
            ("h{1...4}/d{1...4}", 1, 16),
            ("h{1...3}/d{1...4}", 1, 12),
            ("h{1...5}/d{1...4}", 2, 10),
            ("h{1...7}/d{1...4}", 2, 14),
            ("h{1...10}/d{1...12}", 12, 10),
            ("h{1...12}/d{1...8}", 8, 12),
            ("/d{1...20}", 2, 10),
            ("/d{1...18}", 2, 9),
            ("/d{1...6}", 1, 6),
            ("/d{1...4}", 1, 4),
            ("/d{1...2}", 1, 2),
            ("/d{1...1}", 1, 1),
            ("/d", 1, 1),
            ("/a /b", 1, 2),
            ("/a /b /c /d /e", 1, 5),
        ];
        for (line, sets, drives) in table {
            assert_eq!(shape(line, None), [(sets, drives)], "{line}");
        }
    }

    #[test]
    fn set_size_can_be_overridden() {
        assert_eq!(shape("/d{1...16}", Some(4)), [(4, 4)]);
        assert_eq!(
            shape("h{1...3}/d{1...4}", Some(2)),
            [(6, 2)],
            "an explicit size need not match the host count"
        );
        assert_eq!(shape("/d", Some(1)), [(1, 1)]);
        assert_eq!(shape("/d{1...8}", Some(3)), [(3, 3)]);
    }

    #[test]
    fn every_argument_with_ellipses_is_a_group() {
        assert_eq!(
            shape("/a{1...4} /b{1...16} /c{1...32}", None),
            [(1, 4), (1, 16), (2, 16)]
        );
    }

    #[test]
    fn plain_paths_before_patterns_are_the_first_group() {
        assert_eq!(shape("/data /new{1...8}", Some(4)), [(1, 1), (2, 4)]);
        assert_eq!(shape("/a /b /new{1...4}", None), [(1, 2), (1, 4)]);
    }

    #[test]
    fn paths_and_urls_may_follow_a_pattern() {
        assert_eq!(shape("/a{1...4} /b ./c", None), [(1, 4), (1, 2)]);
        assert_eq!(
            shape("http://a/d{1...8} http://b/d", None),
            [(1, 8), (1, 1)]
        );
    }

    #[test]
    fn adjacent_drives_alternate_between_hosts() {
        let groups = read("h{1...2}/d{1...2}", None).unwrap();
        assert_eq!(groups[0].drives, ["h1/d1", "h2/d1", "h1/d2", "h2/d2"]);
    }
}
