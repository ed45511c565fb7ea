//! Collects findings, and keeps the report small and safe to print.

use std::collections::{BTreeMap, BTreeSet};

use admin_types::advisor::{Check, Finding, Report};

/// The most findings of one check that are listed. One more counts the rest.
const FINDINGS_PER_CHECK_MAX: usize = 8;
/// The most names that one finding lists.
const NAMES_MAX: usize = 3;
/// The most characters of a subject or message, before escaping.
const TEXT_LEN_MAX: usize = 500;

/// The findings so far. Duplicates, such as the reports of several nodes, count once.
#[derive(Default)]
pub(super) struct Findings {
    /// Subjects and messages.
    single: BTreeMap<Check, BTreeSet<(String, String)>>,
    /// Names, by their noun and the condition that they have in common.
    groups: BTreeMap<(Check, &'static str, String), BTreeSet<String>>,
    /// The remedies that replace those of their checks.
    remedies: BTreeMap<Check, String>,
    caveats: BTreeSet<String>,
}

impl Findings {
    /// Adds a finding whose message names its subject.
    pub(super) fn add(&mut self, check: Check, subject: &str, message: impl Into<String>) {
        let entry = (subject.to_owned(), message.into());
        self.single.entry(check).or_default().insert(entry);
    }

    /// Adds `name` to the one finding for all subjects with the same condition.
    pub(super) fn add_to_group(
        &mut self,
        check: Check,
        noun: &'static str,
        name: &str,
        condition: &str,
    ) {
        let group = self.groups.entry((check, noun, condition.to_owned()));
        group.or_default().insert(name.to_owned());
    }

    /// Replaces the remedy of a check, for a cause that its general one does not remove.
    pub(super) fn set_remedy(&mut self, check: Check, remedy: impl Into<String>) {
        self.remedies.insert(check, remedy.into());
    }

    /// Qualifies the verdict. See [`Report::caveats`].
    pub(super) fn add_caveat(&mut self, caveat: impl Into<String>) {
        self.caveats.insert(caveat.into());
    }

    /// Removes the findings of a check.
    pub(super) fn remove(&mut self, check: Check) {
        self.single.remove(&check);
        self.groups.retain(|(other, ..), _| *other != check);
    }

    pub(super) fn into_report(mut self) -> Report {
        for ((check, noun, condition), names) in std::mem::take(&mut self.groups) {
            let subject = list_names(&Vec::from_iter(names.iter().map(String::as_str)));
            let plural = if names.len() == 1 { "" } else { "s" };
            self.add(
                check,
                &subject,
                format!("{noun}{plural} {subject}: {condition}"),
            );
        }
        let mut findings = Vec::new();
        for (check, entries) in self.single {
            let remedy = self
                .remedies
                .get(&check)
                .map_or(check.remedy(), String::as_str);
            let omitted = entries.len().saturating_sub(FINDINGS_PER_CHECK_MAX);
            let rest =
                (omitted > 0).then(|| (String::new(), format!("{omitted} more of this kind")));
            let listed = entries.into_iter().take(FINDINGS_PER_CHECK_MAX).chain(rest);
            findings.extend(listed.map(|(subject, message)| Finding {
                check,
                severity: check.severity(),
                subject: escape(&subject),
                message: escape(&message),
                remedy: escape(remedy),
                manual: format!("docs/monitor/advisor.md#{}", check.id()),
            }));
        }
        Report::new(findings, Vec::from_iter(self.caveats))
    }
}

/// Lists the first names, and counts the others.
pub(super) fn list_names(names: &[&str]) -> String {
    match names.split_at_checked(NAMES_MAX) {
        Some((first, rest @ [_, ..])) => format!("{} and {} more", first.join(", "), rest.len()),
        _ => names.join(", "),
    }
}

/// Truncates `text`, and escapes the characters that a terminal would interpret or hide.
fn escape(text: &str) -> String {
    let mut escaped = String::new();
    for symbol in text.chars().take(TEXT_LEN_MAX) {
        if symbol.is_ascii_graphic() {
            escaped.push(symbol);
        } else {
            escaped.extend(symbol.escape_debug());
        }
    }
    escaped
}
