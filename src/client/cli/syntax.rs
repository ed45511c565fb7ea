//! Follows command lines that the parser would reject: incomplete ones, and those in Go's syntax.

use std::ffi::OsString;

use clap::{Arg, Command};

/// Returns whether `name`, without dashes, is a long or short name of `option`.
fn has_name(option: &Arg, name: &str) -> bool {
    option.get_long() == Some(name)
        || option
            .get_all_aliases()
            .is_some_and(|aliases| aliases.contains(&name))
        || option
            .get_short()
            .is_some_and(|short| name.chars().eq([short]))
}

/// Returns whether `flag` is a spelling of `option` and consumes the next argument.
pub(crate) fn takes_value(option: &Arg, flag: &str) -> bool {
    flag.starts_with('-')
        && option.get_action().takes_values()
        && has_name(option, flag.trim_start_matches('-'))
}

/// The state of the parser after the first words of a command line.
pub(crate) struct Position<'a> {
    root: &'a Command,
    pub(crate) command: &'a Command,
    /// The full name of the command, such as `sarsen admin info`.
    pub(crate) path: String,
    /// The positional arguments.
    pub(crate) operands: Vec<&'a str>,
    /// The option that awaits its value.
    pub(crate) option: Option<&'a Arg>,
}

impl<'a> Position<'a> {
    /// Follows `words`, which start with the program name.
    pub(crate) fn after(root: &'a Command, words: &'a [String]) -> Self {
        let mut position = Self {
            root,
            command: root,
            path: root.get_name().to_owned(),
            operands: Vec::new(),
            option: None,
        };
        words.iter().skip(1).for_each(|word| position.advance(word));
        position
    }

    fn advance(&mut self, word: &'a str) {
        if self.option.take().is_some() {
            return;
        }
        if word.starts_with('-') {
            self.option = self
                .find_option(word)
                .filter(|option| takes_value(option, word));
        } else if self.operands.is_empty()
            && let Some(child) = self.command.find_subcommand(word)
        {
            self.path = format!("{} {}", self.path, child.get_name());
            self.command = child;
        } else {
            self.operands.push(word);
        }
    }

    fn find_option(&self, flag: &str) -> Option<&'a Arg> {
        let name = flag.strip_prefix("--").or(flag.strip_prefix('-'))?;
        let mut options = self
            .command
            .get_arguments()
            .chain(self.root.get_arguments());
        options.find(|option| has_name(option, name))
    }
}

/// Rewrites the spellings that `mc` and `minio` accept: one or two dashes for any flag, `--switch=BOOL`, and
/// `-v` for the version. `arguments` starts with the program name.
pub fn normalize_flags(root: &Command, arguments: &[OsString]) -> Vec<OsString> {
    let end = arguments.iter().position(|word| word == "--");
    let (head, tail) = arguments.split_at(end.unwrap_or(arguments.len()));
    let mut position = Position::after(root, &[]);
    let mut normalized: Vec<OsString> = head.iter().take(1).cloned().collect();
    for argument in head.iter().skip(1) {
        let word = argument.to_str().unwrap_or_default();
        let (flag, value) = word
            .split_once('=')
            .map_or((word, None), |(flag, value)| (flag, Some(value)));
        let option = position
            .find_option(flag)
            .filter(|_| position.option.is_none());
        position.advance(word);
        let Some((option, long)) = option.zip(option.and_then(Arg::get_long)) else {
            let is_version = matches!(word, "-v" | "-version") && arguments.len() == 2;
            normalized.push(if is_version {
                "--version".into()
            } else {
                argument.clone()
            });
            continue;
        };
        let flag = OsString::from(format!("--{long}"));
        let switch = value
            .and_then(types::parse_bool)
            .filter(|_| !option.get_action().takes_values());
        match (value, switch) {
            (None, _) | (_, Some(true)) => normalized.push(flag),
            (_, Some(false)) => normalized.retain(|earlier| *earlier != flag),
            (Some(value), None) => normalized.push(format!("--{long}={value}").into()),
        }
    }
    normalized.extend_from_slice(tail);
    normalized
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::commands::Cli;

    #[test]
    fn go_spellings_are_rewritten_but_values_are_not() {
        let split = |line: &str| line.split(' ').map(OsString::from).collect::<Vec<_>>();
        for (line, expected) in [
            ("mc -json rm --r a", "mc --json rm --recursive a"),
            ("mc rm --force=true a", "mc rm --force a"),
            ("mc rm -force --force=false a", "mc rm a"),
            ("mc rm --dry-run=maybe a", "mc rm --dry-run=maybe a"),
            ("mc find a -name=false", "mc find a --name=false"),
            ("mc find a -name -json", "mc find a --name -json"),
            ("mc rm -rI -- -force", "mc rm -rI -- -force"),
        ] {
            assert_eq!(
                normalize_flags(&Cli::command(), &split(line)),
                split(expected)
            );
        }
    }
}
