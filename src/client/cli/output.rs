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
    /// Where `line` shows a string of `record`, that string stays on one line.
    pub(crate) fn print(self, mut record: Value, line: impl Display) -> Result<(), Error> {
        if !self.json {
            return self.print_line(with_values_on_one_line(line.to_string(), &record));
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

    /// Prints text that ends with a null byte.
    pub(crate) fn print_with_null(self, text: String) -> Result<(), Error> {
        let mut stdout = stdout().lock();
        let text = escape_for(&stdout, text);
        write!(stdout, "{text}\0")?;
        Ok(stdout.flush()?)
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
                escape_for(&stderr(), one_line(error.to_line()))
            )
        };
    }

    /// Prints a warning to standard error, which leaves `--json` output intact.
    pub(crate) fn print_warning(program: &str, message: &str) {
        let message = escape_for(&stderr(), one_line(message));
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

/// Escapes the line breaks in a name or other text of users. They would forge a line, on a terminal
/// or for a program that reads one path per line.
pub(crate) fn one_line(text: impl Display) -> String {
    let text = text.to_string();
    text.replace('\n', "\\u000a").replace('\r', "\\u000d")
}

/// Applies [`one_line`] to the parts of `text` that are strings of `record`.
fn with_values_on_one_line(text: String, record: &Value) -> String {
    let mut spans = Vec::new();
    let mut values = vec![record];
    while let Some(value) = values.pop() {
        match value {
            Value::Array(items) => values.extend(items),
            Value::Object(fields) => values.extend(fields.values()),
            Value::String(value) if value.contains(['\n', '\r']) => {
                let starts = text.match_indices(value.as_str());
                spans.extend(starts.map(|(start, _)| start..start + value.len()));
            }
            _ => {}
        }
    }
    if spans.is_empty() {
        return text;
    }
    let escape = |(index, ch): (usize, char)| {
        if spans.iter().any(|span| span.contains(&index)) {
            one_line(ch)
        } else {
            ch.to_string()
        }
    };
    text.char_indices().map(escape).collect()
}

/// Returns whether a character can disguise text: it is a control character, is invisible, or
/// changes the direction of writing.
fn is_deceptive(ch: char) -> bool {
    ch.is_control()
        || matches!(
            ch,
            '\u{61c}' | '\u{200b}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}' | '\u{feff}'
        )
}

/// Escapes deceptive characters if `stream` is a terminal, because keys and metadata are untrusted.
/// Line breaks, tabs and the styling of [`Output::bold`] are kept. JSON stays valid.
fn escape_for(stream: &impl IsTerminal, text: String) -> String {
    let needs_escape = |ch: char| is_deceptive(ch) && !matches!(ch, '\n' | '\t');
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

/// The `strftime` format of the times that commands print.
const TIME_FORMAT: &str = "%F %T UTC";

/// Parses the output of [`format_time`] as the start of its second.
pub(crate) fn parse_printed_time(text: &str) -> Option<Timestamp> {
    Timestamp::parse_utc(TIME_FORMAT, text)
}

/// Formats a timestamp as `2026-12-18 17:03:14 UTC`.
pub(crate) fn format_time(timestamp: Timestamp) -> String {
    timestamp.to_utc().strftime(TIME_FORMAT).to_string()
}

/// Aligns rows in columns below a heading.
pub(crate) fn format_table<const N: usize>(heading: [&str; N], rows: Vec<[String; N]>) -> String {
    let mut rows = Vec::from_iter(rows.into_iter().map(|row| row.map(one_line)));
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
    fn only_the_line_breaks_of_values_are_escaped() {
        let record = serde_json::json!({ "key": "a\nb", "more": [{ "key": "b\r\nc" }] });
        assert_eq!(
            with_values_on_one_line("Name: x/a\nb\r\nc\nSize: 1".to_owned(), &record),
            "Name: x/a\\u000ab\\u000d\\u000ac\nSize: 1"
        );
    }

    #[test]
    fn formats_times_truncated_to_seconds() {
        let timestamp = Timestamp::from_millis(1_255_369_830_999);
        assert_eq!(format_time(timestamp), "2009-10-12 17:50:30 UTC");
    }
}
