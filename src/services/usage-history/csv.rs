//! Writes a monthly report as CSV, with the quoting of RFC 4180.

use admin_types::usage::{UsageReport, UsageRow};

const PERIOD_COLUMNS: &str = "month,first_day,last_day,sampled_days,missing_days";
const FIGURE_COLUMNS: &str = "byte_days,average_bytes,last_bytes,current_bytes,current_objects,\
    noncurrent_bytes,noncurrent_objects,upload_bytes,uploads,delete_markers,reads,writes,lists,\
    deletes,received_bytes,sent_bytes";

/// Returns the report with a header line. Each row repeats the period and the warnings, so that
/// they stay with it if files are joined or filtered. An unknown figure is an empty cell.
pub fn to_csv(report: &UsageReport) -> String {
    let name_columns = match report.by.as_str() {
        "tag" => "tag_key,tag_value,is_tagged",
        "user" => "user,id,deleted",
        _ => "bucket,id,deleted,owner",
    };
    let mut csv = format!("{PERIOD_COLUMNS},{name_columns},{FIGURE_COLUMNS},warnings\n");
    let coverage = &report.coverage;
    let period = [
        report.month.clone(),
        coverage.first_day.clone(),
        coverage.last_day.clone(),
        report.sampled_days.to_string(),
        coverage.missing_days.join(" "),
    ];
    let warnings = text(&coverage.warnings.join(" "));
    for row in &report.rows {
        let optional = |value: &Option<String>| text(value.as_deref().unwrap_or_default());
        let mut names = vec![text(&row.name)];
        if report.by == "tag" {
            names.extend([optional(&row.value), row.value.is_some().to_string()]);
        } else {
            names.extend([text(&row.id), row.deleted.to_string()]);
            names.extend((report.by != "user").then(|| optional(&row.owner)));
        }
        let cells = [period.join(","), names.join(","), figures(row)];
        csv.push_str(&format!("{},{warnings}\n", cells.join(",")));
    }
    csv
}

fn figures(row: &UsageRow) -> String {
    let (last, requests) = (row.last.unwrap_or_default(), row.requests);
    let stored = [
        last.bytes,
        last.current_bytes,
        last.current_objects,
        last.noncurrent_bytes,
        last.noncurrent_objects,
        last.upload_bytes,
        last.uploads,
        last.delete_markers,
    ];
    let requests = [
        requests.reads,
        requests.writes,
        requests.lists,
        requests.deletes,
        requests.received_bytes,
        requests.sent_bytes,
    ];
    let all = [row.byte_days, row.average_bytes]
        .into_iter()
        .chain(stored.map(|figure| row.last.and(Some(figure))))
        .chain(requests.map(Some));
    let cells = all.map(|figure| figure.map(|it| it.to_string()).unwrap_or_default());
    Vec::from_iter(cells).join(",")
}

/// Quotes users' text, and puts `'` wherever a spreadsheet could take it for the start of a formula.
///
/// That includes the text after each other separator, because a program that expects semicolons
/// does not recognize these quotes.
fn text(text: &str) -> String {
    let mut cell = String::from('"');
    for piece in text.split_inclusive([';', '\t', '\r', '\n']) {
        let start =
            piece.trim_start_matches(|ch: char| ch.is_whitespace() || ch.is_control() || ch == '"');
        if start.starts_with(['=', '+', '-', '@', '＝', '＋', '－', '＠']) {
            cell.push('\'');
        }
        cell.push_str(&piece.replace('"', "\"\""));
    }
    cell + "\""
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_of_users_cannot_start_a_formula_or_a_cell() {
        for (input, expected) in [
            ("web-1 a=b", r#""web-1 a=b""#),
            ("=1+1", r#""'=1+1""#),
            (" @SUM(A1)", r#""' @SUM(A1)""#),
            ("a;-1;b", r#""a;'-1;b""#),
            ("a\n+1", "\"a\n'+1\""),
            (r#"",=1"#, r#"""",=1""#),
            (r#"a;"=1"#, r#""a;'""=1""#),
        ] {
            assert_eq!(text(input), expected);
        }
    }

    #[test]
    fn each_row_has_the_columns_of_the_header_and_no_invented_zero() {
        for by in ["bucket", "tag", "user"] {
            let report = UsageReport {
                by: by.to_owned(),
                rows: vec![UsageRow::default()],
                ..UsageReport::default()
            };
            let csv = to_csv(&report);
            let lines = Vec::from_iter(csv.lines().map(|line| Vec::from_iter(line.split(','))));
            assert_eq!(lines[0].len(), lines[1].len());
            let cell = |name| lines[1][lines[0].iter().position(|it| *it == name).unwrap()];
            assert_eq!(["last_bytes", "reads"].map(cell), ["", "0"]);
        }
    }
}
