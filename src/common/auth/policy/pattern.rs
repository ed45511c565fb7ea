//! String patterns with wildcards and variables (IAM User Guide, "IAM policy elements: Variables
//! and tags").

use std::borrow::Cow;
use std::collections::BTreeSet;

use super::context::ConditionValues;
use super::keys;

/// Bytes that one step of the work budget pays for, when comparing and when searching.
const COMPARED_PER_STEP: usize = 32;
const SEARCHED_PER_STEP: usize = 8;
/// Steps to set up a substring search.
const SEARCH_STEPS: usize = 8;

/// The special syntax that a pattern may use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Syntax {
    /// `*` and `?` are wildcards.
    Wildcards {
        /// Whether `${…}` is expanded, which depends on the policy's version.
        variables: bool,
    },
    /// `*` and `?` are literal characters.
    Plain {
        /// Whether `${…}` is expanded.
        variables: bool,
    },
}

/// A parsed pattern.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Pattern {
    pieces: Vec<Piece>,
    /// Whether matching is case-insensitive.
    ignore_case: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Piece {
    Text(String),
    /// `*`
    Any,
    /// `?`
    One,
    /// `${name}` or `${name, 'default'}`
    Variable {
        name: String,
        default: Option<String>,
    },
}

/// Returns whether `text` matches a pattern in which `*` stands for any characters and `?` for one.
pub fn wildcard_match(pattern: &str, text: &str) -> bool {
    let pattern = Pattern::parse(pattern, Syntax::Wildcards { variables: false });
    pattern.is_ok_and(|pattern| pattern.matches(text, &ConditionValues::default()))
}

impl Pattern {
    /// Parses a pattern. The error describes an invalid variable.
    pub(super) fn parse(text: &str, syntax: Syntax) -> Result<Self, String> {
        let (wildcards, variables) = match syntax {
            Syntax::Wildcards { variables } => (true, variables),
            Syntax::Plain { variables } => (false, variables),
        };
        let mut pieces = Vec::new();
        let mut rest = text;
        while let Some(next) = rest.chars().next() {
            if let Some(after) = rest.strip_prefix("${").filter(|_| variables) {
                let (inside, after) = after
                    .split_once('}')
                    .ok_or_else(|| format!("unterminated policy variable in {text}"))?;
                pieces.push(parse_variable(inside)?);
                rest = after;
                continue;
            }
            rest = &rest[next.len_utf8()..];
            match next {
                '*' if wildcards => pieces.push(Piece::Any),
                '?' if wildcards => pieces.push(Piece::One),
                _ => push_char(&mut pieces, next),
            }
        }
        pieces.shrink_to_fit();
        let ignore_case = false;
        Ok(Self {
            pieces,
            ignore_case,
        })
    }

    /// Parses a case-insensitive pattern.
    pub(super) fn parse_ignoring_case(text: &str, syntax: Syntax) -> Result<Self, String> {
        let pattern = Self::parse(&text.to_lowercase(), syntax)?;
        Ok(Self {
            ignore_case: true,
            ..pattern
        })
    }

    /// Converts `text` to lower case if the pattern is case-insensitive.
    fn fold_case<'a>(&self, text: &'a str) -> Cow<'a, str> {
        if self.ignore_case {
            text.to_lowercase().into()
        } else {
            text.into()
        }
    }

    /// Returns a prefix that every matching string has.
    pub(super) fn literal_prefix(&self) -> &str {
        match self.pieces.first() {
            Some(Piece::Text(text)) if !self.ignore_case => text,
            _ => "",
        }
    }

    /// Returns the text before the first wildcard, with variables expanded. `None` if a variable
    /// has no value.
    pub(super) fn expand_prefix(&self, context: &ConditionValues) -> Option<String> {
        let pieces = self.pieces.iter();
        let fixed = pieces.take_while(|piece| !matches!(piece, Piece::Any | Piece::One));
        fixed.map(|piece| self.literal(piece, context)).collect()
    }

    /// Returns the patterns for what may follow `start` in a matching string, with variables
    /// expanded. Each is split before its first wildcard.
    pub(super) fn remainders(
        &self,
        start: &str,
        context: &ConditionValues,
    ) -> Vec<(String, String)> {
        // Each character, and whether it is a wildcard.
        let mut symbols = Vec::new();
        for piece in &self.pieces {
            match piece {
                Piece::Any if symbols.last() == Some(&('*', true)) => {}
                Piece::Any => symbols.push(('*', true)),
                Piece::One => symbols.push(('?', true)),
                _ => match self.literal(piece, context) {
                    Some(text) => symbols.extend(text.chars().map(|symbol| (symbol, false))),
                    None => return Vec::new(),
                },
            }
        }
        let is_any = |at: usize| symbols.get(at) == Some(&('*', true));
        let mut positions = BTreeSet::from([0]);
        for next in start.chars() {
            let accepts = |at: &usize| {
                let symbol = symbols.get(*at);
                symbol.is_some_and(|(symbol, is_wildcard)| *is_wildcard || *symbol == next)
            };
            // `*` may also match nothing.
            positions = positions
                .into_iter()
                .flat_map(|at| [at, at + usize::from(is_any(at))])
                .filter(accepts)
                .map(|at| at + usize::from(!is_any(at)))
                .collect();
        }
        let text = |part: &[(char, bool)]| String::from_iter(part.iter().map(|symbol| symbol.0));
        let split = |at: usize| {
            let remainder = symbols.get(at..).filter(|part| !part.is_empty())?;
            let literal = remainder.iter().take_while(|symbol| !symbol.1);
            let (prefix, rest) = remainder.split_at(literal.count());
            Some((text(prefix), text(rest)))
        };
        positions.into_iter().filter_map(split).collect()
    }

    /// Returns whether the pattern is exactly `prefix` followed by `*`.
    pub(super) fn is_prefix_wildcard(&self, prefix: &str) -> bool {
        matches!(&self.pieces[..], [Piece::Text(text), Piece::Any] if text == prefix)
    }

    /// Returns whether the pattern has `*` or `?` as a wildcard.
    pub(super) fn has_wildcard(&self) -> bool {
        self.pieces
            .iter()
            .any(|piece| matches!(piece, Piece::Any | Piece::One))
    }

    /// Returns whether the pattern has neither wildcards nor variables.
    pub(super) fn is_literal(&self) -> bool {
        self.pieces
            .iter()
            .all(|piece| matches!(piece, Piece::Text(_)))
    }

    /// Returns whether all of `text` matches. A variable without exactly one value uses its
    /// default, or else matches nothing.
    pub(super) fn matches(&self, text: &str, context: &ConditionValues) -> bool {
        let folding = if self.ignore_case { text.len() } else { 0 };
        context.spend(1 + self.pieces.len() + folding).is_some()
            && self
                .match_segments(&self.fold_case(text), context)
                .is_some()
    }

    /// Matches the segments between `*`: the first and last at the ends of the text, and the
    /// others at their leftmost positions.
    ///
    /// Takes linear time unless an inner segment mixes text with `?` or variables.
    fn match_segments(&self, text: &str, context: &ConditionValues) -> Option<()> {
        let mut segments = self.pieces.split(|piece| matches!(piece, Piece::Any));
        let mut rest = self.strip_segment(segments.next()?, text, context)?;
        let Some(last) = segments.next_back() else {
            return rest.is_empty().then_some(());
        };
        for piece in last.iter().rev() {
            rest = match piece {
                Piece::One => without_last(rest)?,
                _ => rest.strip_suffix(&*self.literal(piece, context)?)?,
            };
        }
        segments
            .try_fold(rest, |rest, segment| {
                self.find_segment(segment, rest, context)
            })
            .map(drop)
    }

    /// Returns the text after a segment that matches at its start.
    fn strip_segment<'t>(
        &self,
        segment: &[Piece],
        text: &'t str,
        context: &ConditionValues,
    ) -> Option<&'t str> {
        segment.iter().try_fold(text, |rest, piece| match piece {
            Piece::One => context.spend(1).and_then(|()| without_first(rest)),
            _ => rest.strip_prefix(&*self.literal(piece, context)?),
        })
    }

    /// Returns the text after the leftmost match of a segment.
    fn find_segment<'t>(
        &self,
        segment: &[Piece],
        text: &'t str,
        context: &ConditionValues,
    ) -> Option<&'t str> {
        // `*?` matches the same texts as `?*`.
        let leading = segment.iter().take_while(|piece| **piece == Piece::One);
        let (leading, segment) = segment.split_at(leading.count());
        let mut rest = self.strip_segment(leading, text, context)?;
        let Some(first) = segment.first() else {
            return Some(rest);
        };
        let needle = self.literal(first, context)?;
        loop {
            let found = rest.find(&*needle);
            let searched = found.unwrap_or(rest.len()) / SEARCHED_PER_STEP;
            context.spend(SEARCH_STEPS + needle.len() + searched)?;
            rest = rest.get(found?..)?;
            if let Some(after) = self.strip_segment(segment, rest, context) {
                return Some(after);
            }
            rest = without_first(rest)?;
        }
    }

    /// Returns the text that a piece stands for, and charges for one comparison with it.
    fn literal<'a>(&self, piece: &'a Piece, context: &'a ConditionValues) -> Option<Cow<'a, str>> {
        let (text, folding) = match piece {
            Piece::Text(text) => (Cow::Borrowed(text.as_str()), 0),
            Piece::Variable { name, default } => {
                let value = context.get_single(name).or(default.as_deref())?;
                (
                    self.fold_case(value),
                    if self.ignore_case { value.len() } else { 0 },
                )
            }
            Piece::Any | Piece::One => return None,
        };
        context.spend(1 + folding + text.len() / COMPARED_PER_STEP)?;
        Some(text)
    }

    /// Returns the bytes that the pattern occupies.
    pub(super) fn memory_size(&self) -> usize {
        let heap = |piece: &Piece| match piece {
            Piece::Text(text) => text.capacity(),
            Piece::Variable { name, default } => {
                name.len() + default.as_ref().map_or(0, String::len)
            }
            Piece::Any | Piece::One => 0,
        };
        size_of::<Self>()
            + size_of_val(&self.pieces[..])
            + self.pieces.iter().map(heap).sum::<usize>()
    }

    /// Returns whether some string that starts with `text` could match.
    pub(super) fn can_start_with(&self, mut text: &str) -> bool {
        for piece in &self.pieces {
            let left = match piece {
                Piece::Text(piece) if piece.starts_with(text) => return true,
                Piece::Text(piece) => text.strip_prefix(piece.as_str()),
                Piece::One => without_first(text),
                Piece::Any | Piece::Variable { .. } => return true,
            };
            let Some(left) = left else { return false };
            text = left;
        }
        false
    }
}

fn without_first(text: &str) -> Option<&str> {
    let mut chars = text.chars();
    chars.next().map(|_| chars.as_str())
}

fn without_last(text: &str) -> Option<&str> {
    let mut chars = text.chars();
    chars.next_back().map(|_| chars.as_str())
}

fn push_char(pieces: &mut Vec<Piece>, next: char) {
    match pieces.last_mut() {
        Some(Piece::Text(text)) => text.push(next),
        _ => pieces.push(Piece::Text(next.into())),
    }
}

fn parse_variable(inside: &str) -> Result<Piece, String> {
    // `${*}`, `${?}` and `${$}` escape the special characters.
    if let "*" | "?" | "$" = inside {
        return Ok(Piece::Text(inside.to_owned()));
    }
    let (name, default) = match inside.split_once(',') {
        None => (inside, None),
        Some((name, default)) => {
            let default = default.trim().strip_prefix('\'');
            let default = default.and_then(|default| default.strip_suffix('\''));
            (
                name,
                Some(default.ok_or_else(|| {
                    format!("the default value in ${{{inside}}} must be in single quotes")
                })?),
            )
        }
    };
    let name = name.trim().to_ascii_lowercase();
    if !keys::is_variable(&name) {
        return Err(format!("unknown variable ${{{inside}}}"));
    }
    Ok(Piece::Variable {
        name,
        default: default.map(str::to_owned),
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const WILD: Syntax = Syntax::Wildcards { variables: true };

    /// A recursive reference matcher.
    fn naive(pattern: &[char], text: &[char]) -> bool {
        match (pattern.split_first(), text.split_first()) {
            (None, rest) => rest.is_none(),
            (Some(('*', after)), rest) => {
                naive(after, text) || rest.is_some_and(|(_, rest)| naive(pattern, rest))
            }
            (Some(('?', after)), Some((_, rest))) => naive(after, rest),
            (Some((one, after)), Some((other, rest))) => one == other && naive(after, rest),
            (Some(_), None) => false,
        }
    }

    proptest! {
        #[test]
        fn wildcards_agree_with_reference(pattern in "[abä*?]{0,8}", text in "[abä]{0,10}") {
            let chars = |text: &str| text.chars().collect::<Vec<char>>();
            let found = Pattern::parse(&pattern, WILD).unwrap().matches(&text, &ConditionValues::default());
            prop_assert_eq!(found, naive(&chars(&pattern), &chars(&text)));
        }
    }

    /// Returns all texts of these characters, up to a length.
    fn all_texts(alphabet: &[char], len_max: usize) -> Vec<Vec<char>> {
        let mut texts = vec![Vec::new()];
        for _ in 0..len_max {
            let longer = texts.iter().flat_map(|text: &Vec<char>| {
                alphabet.iter().map(|last| [&text[..], &[*last]].concat())
            });
            texts = longer.chain([Vec::new()]).collect();
        }
        texts
    }

    #[test]
    fn all_short_patterns_agree_with_reference() {
        let texts = all_texts(&['a', 'ä'], 5);
        for pattern in all_texts(&['a', 'ä', '*', '?'], 6) {
            let parsed = Pattern::parse(&String::from_iter(&pattern), WILD).unwrap();
            for text in &texts {
                let found = parsed.matches(&String::from_iter(text), &ConditionValues::default());
                assert_eq!(found, naive(&pattern, text), "{pattern:?} {text:?}");
            }
        }
    }

    #[test]
    fn variables_are_substituted_literally() {
        let mut context = ConditionValues::default();
        context.set("aws:username", "a*c");
        let matches = |pattern, text| {
            let pattern = Pattern::parse(pattern, WILD).unwrap();
            pattern.matches(text, &context)
        };
        assert!(matches("home/${aws:username}/*", "home/a*c/x"));
        assert!(matches("home/${AWS:UserName}/*", "home/a*c/"));
        assert!(
            !matches("home/${aws:username}/*", "home/abc/x"),
            "wildcards in a value are literal"
        );
        assert!(
            !matches("${jwt:sub}", ""),
            "an unset variable matches nothing"
        );
        assert!(matches("${jwt:sub, 'nobody'}", "nobody"));
        assert!(matches("${*}${?}${$}", "*?$") && !matches("${*}", "a"));
        for invalid in [
            "${aws:username",
            "${username}",
            "${aws:userid, b}",
            "${aws:nobody}",
            "${s3:ExistingObjectTag/a}",
        ] {
            assert!(Pattern::parse(invalid, WILD).is_err(), "{invalid}");
        }
        let folded = Pattern::parse_ignoring_case("Home/${aws:username}", WILD).unwrap();
        context = ConditionValues::default();
        context.set("aws:username", "Eve");
        assert!(folded.matches("hOME/eVE", &context));
        let old = Syntax::Wildcards { variables: false };
        let old = Pattern::parse("${aws:username}", old).unwrap();
        assert!(old.matches("${aws:username}", &context));
    }
}
