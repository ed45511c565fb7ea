//! Command output as text or JSON lines.

use std::fmt::Display;
use std::io::{ErrorKind, IsTerminal, Write, stderr, stdout};

use serde_json::Value;
use types::Timestamp;
pub(crate) use types::format_size;

use crate::error::Error;

const BOLD: &str = "\x1b[1m";
const RESET: &str = "\x1b[0m";

/// Prints results in the format that the user selected.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Output {
    /// Print JSON lines instead of text.
    pub(crate) json: bool,
    /// Hide the progress bar.
    pub(crate) quiet: bool,
    /// Disable ANSI styling, even on a terminal.
    pub(crate) no_color: bool,
    /// Keep running when standard output is closed, because it only reports on other work.
    pub(crate) ignore_broken_pipe: bool,
}

impl Output {
    /// Prints one result: `record`, which uses `mc`'s fields, in JSON mode, and `line` otherwise.
    pub(crate) fn print(self, mut record: Value, line: impl Display) -> Result<(), Error> {
        if !self.json {
            return self.print_line(line);
        }
        if let Some(fields) = record.as_object_mut() {
            fields.entry("status").or_insert_with(|| "success".into());
        }
        self.print_line(record)
    }

    /// Prints a line regardless of the output format.
    pub(crate) fn print_line(self, line: impl Display) -> Result<(), Error> {
        let line = escape_for(&stdout(), line.to_string());
        match writeln!(stdout().lock(), "{line}") {
            Err(error) if self.ignore_broken_pipe && error.kind() == ErrorKind::BrokenPipe => {
                Ok(())
            }
            written => Ok(written?),
        }
    }

    /// Prints an error: to standard output in JSON mode, and to standard error otherwise.
    pub(crate) fn print_error(self, program: &str, error: &Error) {
        // A failure to print cannot be reported.
        let _ = if self.json {
            writeln!(
                stdout(),
                "{}",
                escape_for(&stdout(), error.to_json().to_string())
            )
        } else {
            writeln!(
                stderr(),
                "{program}: <ERROR> {}",
                escape_for(&stderr(), error.to_line())
            )
        };
    }

    /// Prints a warning to standard error, which leaves `--json` output intact.
    pub(crate) fn print_warning(program: &str, message: &str) {
        let message = escape_for(&stderr(), message.to_owned());
        // A closed standard error must not fail the command.
        let _ = writeln!(stderr(), "{program}: <WARNING> {message}");
    }

    /// Returns whether to draw a progress bar.
    pub(crate) fn shows_progress(self) -> bool {
        !self.json && !self.quiet && stderr().is_terminal()
    }

    /// Formats `text` in bold if styling is enabled.
    pub(crate) fn bold(self, text: impl Display) -> String {
        if !self.no_color && !self.json && stdout().is_terminal() {
            format!("{BOLD}{text}{RESET}")
        } else {
            text.to_string()
        }
    }
}

/// Escapes control characters if `stream` is a terminal, because keys and metadata are untrusted.
/// Line breaks, tabs and the styling of [`Output::bold`] are kept. JSON stays valid.
fn escape_for(stream: &impl IsTerminal, text: String) -> String {
    let needs_escape = |ch: char| ch.is_control() && !matches!(ch, '\n' | '\t');
    if !text.contains(needs_escape) || !stream.is_terminal() {
        return text;
    }
    let mut escaped = String::new();
    for (index, ch) in text.char_indices() {
        let rest = &text[index..];
        if needs_escape(ch) && !rest.starts_with(BOLD) && !rest.starts_with(RESET) {
            escaped.push_str(&format!("\\u{:04x}", u32::from(ch)));
        } else {
            escaped.push(ch);
        }
    }
    escaped
}

/// Formats a timestamp as `2026-12-18 17:03:14 UTC`.
pub(crate) fn format_time(timestamp: Timestamp) -> String {
    timestamp.to_utc().strftime("%F %T UTC").to_string()
}

/// Aligns rows in columns below a heading.
pub(crate) fn format_table<const N: usize>(
    heading: [&str; N],
    mut rows: Vec<[String; N]>,
) -> String {
    rows.insert(0, heading.map(str::to_owned));
    let widths: [usize; N] = std::array::from_fn(|column| {
        let cells = rows.iter().map(|row| row[column].chars().count());
        cells.max().unwrap_or_default()
    });
    let lines = rows.iter().map(|row| {
        let cells = row.iter().zip(widths);
        let cells: Vec<String> = cells
            .map(|(cell, width)| format!("{cell:width$}"))
            .collect();
        cells.join("  ").trim_end().to_owned()
    });
    lines.collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_times_truncated_to_seconds() {
        let timestamp = Timestamp::from_millis(1_255_369_830_999);
        assert_eq!(format_time(timestamp), "2009-10-12 17:50:30 UTC");
    }
}
