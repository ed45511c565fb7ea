//! Conditions (IAM User Guide, "IAM JSON policy elements: Condition operators").

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use types::Timestamp;

use super::context::ConditionValues;
use super::network::Network;
use super::pattern::{Pattern, Syntax};
use super::{Effect, keys};
use crate::sigv4::parse_date;

const ARN_PARTS: usize = 6;
const SOURCE_IP: &str = "aws:sourceip";

/// One condition: an operator applied to a condition key.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Condition {
    key: String,
    quantifier: Quantifier,
    /// `…IfExists`: the condition is true if the key has no value.
    if_exists: bool,
    negated: bool,
    predicate: Predicate,
    /// Overrides `quantifier` if the key has values; see [`Self::for_effect`].
    tag_quantifier: Option<Quantifier>,
}

/// How a multivalued condition key is evaluated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Quantifier {
    One,
    /// `ForAllValues:`
    All,
    /// `ForAnyValue:`
    Any,
}

/// The test for one request value, which passes if it matches any of the policy's values.
#[derive(Debug, Clone, PartialEq)]
enum Predicate {
    Text(Vec<Pattern>),
    /// ARNs, whose six colon-separated components are matched separately.
    Arn(Vec<[Pattern; ARN_PARTS]>),
    Bytes(Vec<Vec<u8>>),
    Bool(Vec<bool>),
    Number(Comparison, Vec<f64>),
    Date(Comparison, Vec<Timestamp>),
    Network(Vec<Network>),
    /// `Null`: whether there must be no value.
    Null(Vec<bool>),
    /// The same result for every request.
    Constant(bool),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Comparison {
    Equal,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
}

impl Comparison {
    fn holds<T: PartialOrd>(self, value: &T, bound: &T) -> bool {
        match self {
            Self::Equal => value == bound,
            Self::Less => value < bound,
            Self::LessOrEqual => value <= bound,
            Self::Greater => value > bound,
            Self::GreaterOrEqual => value >= bound,
        }
    }
}

fn parse_timestamp(text: &str) -> Option<Timestamp> {
    if let Ok(seconds) = text.parse::<u64>() {
        return Some(Timestamp::from_millis(seconds.checked_mul(1000)?));
    }
    // `2020-04-01T00:00:00Z`, or the day alone.
    let compact: String = text.chars().filter(|c| !matches!(c, '-' | ':')).collect();
    match compact.len() {
        8 => parse_date(&format!("{compact}T000000Z")),
        _ => parse_date(&compact),
    }
}

impl Condition {
    /// Parses an operator with its key and values. The error is a message for the client.
    pub(super) fn parse(
        operator: &str,
        key: &str,
        values: &[String],
        variables: bool,
    ) -> Result<Self, String> {
        let (quantifier, name) = match operator.split_once(':') {
            None => (Quantifier::One, operator),
            Some(("ForAllValues", name)) => (Quantifier::All, name),
            Some(("ForAnyValue", name)) => (Quantifier::Any, name),
            Some(_) => return Err(format!("Invalid Condition type : {operator}")),
        };
        let (name, if_exists) = match name.strip_suffix("IfExists") {
            Some(name) if name != "Null" => (name, true),
            _ => (name, false),
        };
        if values.is_empty() {
            return Err(format!("Missing values in a Condition: {operator}"));
        }
        let key = key.to_ascii_lowercase();
        let values = if name.starts_with("String") || name.starts_with("Arn") {
            values
                .iter()
                .map(|value| keys::normalize_value(&key, value))
                .collect()
        } else {
            values.to_vec()
        };
        let (negated, predicate) = parse_predicate(name, &values, variables)
            .ok_or_else(|| format!("Invalid Condition type : {operator}"))??;
        Ok(Self {
            key,
            quantifier,
            if_exists,
            negated,
            predicate,
            tag_quantifier: None,
        })
    }

    /// Adapts a condition on a tag to the effect of its statement.
    ///
    /// Tag keys are case-sensitive and condition keys are not, so `team` and `Team` are two values
    /// of one key. An Allow needs all of them to meet the condition, and a Deny only one.
    pub(super) fn for_effect(self, effect: Effect) -> Self {
        let tag_quantifier = keys::is_tag(&self.key).then_some(match effect {
            Effect::Allow => Quantifier::All,
            Effect::Deny => Quantifier::Any,
        });
        Self {
            tag_quantifier,
            ..self
        }
    }

    /// Replaces the test with a result that holds for every request.
    pub(super) fn with_result(self, result: bool) -> Self {
        Self {
            predicate: Predicate::Constant(result),
            ..self
        }
    }

    /// Returns whether the condition is known to be false for every request.
    pub(super) fn is_never_true(&self) -> bool {
        self.predicate == Predicate::Constant(false)
    }

    /// Returns the condition key in lower case.
    pub(super) fn key(&self) -> &str {
        &self.key
    }

    /// Returns the values of a string operator, and none for other operators.
    pub(super) fn string_patterns(&self) -> &[Pattern] {
        match &self.predicate {
            Predicate::Text(patterns) => patterns,
            _ => &[],
        }
    }

    /// Returns whether the condition is true only if the request has one of the listed values.
    pub(super) fn is_allowlist(&self) -> bool {
        !self.negated && !self.if_exists && self.quantifier != Quantifier::All
    }

    /// Returns whether the values identify particular callers: they have no wildcards or variables.
    pub(super) fn has_fixed_values(&self) -> bool {
        match &self.predicate {
            Predicate::Text(patterns) => patterns.iter().all(Pattern::is_literal),
            // An IPv6 address has enough colons to match an ARN pattern.
            Predicate::Arn(_) if self.key == SOURCE_IP => false,
            // Only the last component of an ARN names the user.
            Predicate::Arn(names) => names.iter().all(|[.., user]| user.is_literal()),
            _ => false,
        }
    }

    /// Returns the networks to which the condition limits the caller's address, if it does.
    pub(super) fn source_networks(&self) -> Option<&[Network]> {
        match &self.predicate {
            Predicate::Network(all) if self.key == SOURCE_IP && self.is_allowlist() => Some(all),
            _ => None,
        }
    }

    /// Returns roughly the bytes that the condition occupies.
    pub(super) fn memory_size(&self) -> usize {
        let values: usize = match &self.predicate {
            Predicate::Text(patterns) => patterns.iter().map(Pattern::memory_size).sum(),
            Predicate::Arn(names) => names.iter().flatten().map(Pattern::memory_size).sum(),
            Predicate::Bytes(all) => all
                .iter()
                .map(|bytes| size_of_val(bytes) + bytes.len())
                .sum(),
            predicate => predicate.value_count() * size_of::<Network>(),
        };
        size_of::<Self>() + self.key.len() + values
    }

    pub(super) fn evaluate(&self, context: &ConditionValues) -> bool {
        if let Predicate::Constant(result) = self.predicate {
            return context.spend(1).is_some() && result;
        }
        let mut actual = context.get_all(&self.key).peekable();
        let is_absent = actual.peek().is_none();
        if let Predicate::Null(expected) = &self.predicate {
            return context.spend(expected.len()).is_some() && expected.contains(&is_absent);
        }
        let passes = |value: &str| self.predicate.matches(value, context);
        match self
            .tag_quantifier
            .filter(|_| !is_absent)
            .unwrap_or(self.quantifier)
        {
            _ if is_absent && self.if_exists => true,
            Quantifier::All => actual.all(|value| passes(value) != self.negated),
            Quantifier::Any => actual.any(|value| passes(value) != self.negated),
            Quantifier::One => actual.any(passes) != self.negated,
        }
    }
}

/// Returns whether an operator is negated, and its predicate; `None` for an unknown operator.
fn parse_predicate(
    name: &str,
    values: &[String],
    variables: bool,
) -> Option<Result<(bool, Predicate), String>> {
    let plain = Syntax::Plain { variables };
    let wild = Syntax::Wildcards { variables };
    let texts = |parse: fn(&str, Syntax) -> Result<Pattern, String>, syntax| {
        let patterns = values.iter().map(|text| parse(text, syntax));
        patterns.collect::<Result<_, _>>().map(Predicate::Text)
    };
    let parse_bool = |text: &str| text.to_ascii_lowercase().parse().ok();
    let compare = |name: &str| {
        Some(match name {
            "Equals" | "NotEquals" => Comparison::Equal,
            "LessThan" => Comparison::Less,
            "LessThanEquals" => Comparison::LessOrEqual,
            "GreaterThan" => Comparison::Greater,
            "GreaterThanEquals" => Comparison::GreaterOrEqual,
            _ => return None,
        })
    };
    let predicate = match name {
        "StringEquals" | "StringNotEquals" => texts(Pattern::parse, plain),
        "StringEqualsIgnoreCase" | "StringNotEqualsIgnoreCase" => {
            texts(Pattern::parse_ignoring_case, plain)
        }
        "StringLike" | "StringNotLike" => texts(Pattern::parse, wild),
        "ArnEquals" | "ArnLike" | "ArnNotEquals" | "ArnNotLike" => {
            let arns = values.iter().map(|text| parse_arn(text, wild));
            arns.collect::<Result<_, _>>().map(Predicate::Arn)
        }
        "BinaryEquals" => {
            parse_values(values, |text| STANDARD.decode(text).ok()).map(Predicate::Bytes)
        }
        "Bool" => parse_values(values, parse_bool).map(Predicate::Bool),
        "IpAddress" | "NotIpAddress" => {
            parse_values(values, Network::parse).map(Predicate::Network)
        }
        "Null" => parse_values(values, parse_bool).map(Predicate::Null),
        _ => match (name.strip_prefix("Numeric"), name.strip_prefix("Date")) {
            (Some(name), _) => {
                let compare = compare(name)?;
                parse_values(values, parse_number).map(|bounds| Predicate::Number(compare, bounds))
            }
            (_, Some(name)) => {
                let compare = compare(name)?;
                parse_values(values, parse_timestamp).map(|bounds| Predicate::Date(compare, bounds))
            }
            _ => return None,
        },
    };
    Some(predicate.map(|predicate| (name.contains("Not"), predicate)))
}

fn parse_values<T>(values: &[String], parse: impl Fn(&str) -> Option<T>) -> Result<Vec<T>, String> {
    let parse_one = |text: &String| parse(text).ok_or_else(|| invalid(text));
    values.iter().map(parse_one).collect()
}

fn invalid(value: &str) -> String {
    format!("Invalid value in a Condition: {value}")
}

fn parse_number(text: &str) -> Option<f64> {
    text.parse().ok().filter(|number: &f64| number.is_finite())
}

/// Splits an ARN pattern into its components, ignoring colons inside `${…}` variables.
fn parse_arn(text: &str, syntax: Syntax) -> Result<[Pattern; ARN_PARTS], String> {
    let mut parts = vec![String::new()];
    let mut in_variable = false;
    for (offset, next) in text.char_indices() {
        in_variable = (in_variable || text[offset..].starts_with("${")) && next != '}';
        if next == ':' && !in_variable && parts.len() < ARN_PARTS {
            parts.push(String::new());
        } else if let Some(part) = parts.last_mut() {
            part.push(next);
        }
    }
    let patterns = parts.iter().map(|part| Pattern::parse(part, syntax));
    let patterns: Vec<Pattern> = patterns.collect::<Result<_, _>>()?;
    patterns.try_into().map_err(|_| invalid(text))
}

impl Predicate {
    /// Returns how many values the policy names.
    fn value_count(&self) -> usize {
        match self {
            Self::Text(values) => values.len(),
            Self::Arn(values) => values.len(),
            Self::Bytes(values) => values.len(),
            Self::Bool(values) | Self::Null(values) => values.len(),
            Self::Number(_, values) => values.len(),
            Self::Date(_, values) => values.len(),
            Self::Network(values) => values.len(),
            Self::Constant(_) => 0,
        }
    }

    fn matches(&self, value: &str, context: &ConditionValues) -> bool {
        // Patterns charge for their own work. The other tests parse the value.
        let steps = match self {
            Self::Text(_) => 1,
            _ => self.value_count() + value.len(),
        };
        if context.spend(steps).is_none() {
            return false;
        }
        match self {
            Self::Text(patterns) => {
                let mut patterns = patterns.iter();
                patterns.any(|pattern| pattern.matches(value, context))
            }
            Self::Arn(names) => {
                let parts: Vec<&str> = value.splitn(ARN_PARTS, ':').collect();
                let matches_arn = |name: &[Pattern; ARN_PARTS]| {
                    let mut parts = name.iter().zip(&parts);
                    parts.all(|(pattern, part)| pattern.matches(part, context))
                };
                parts.len() == ARN_PARTS && names.iter().any(matches_arn)
            }
            Self::Bytes(expected) => expected.iter().any(|bytes| bytes == value.as_bytes()),
            Self::Bool(expected) => {
                let value = value.to_ascii_lowercase().parse();
                value.is_ok_and(|value| expected.contains(&value))
            }
            Self::Number(compare, bounds) => parse_number(value)
                .is_some_and(|value| bounds.iter().any(|bound| compare.holds(&value, bound))),
            Self::Date(compare, bounds) => parse_timestamp(value)
                .is_some_and(|value| bounds.iter().any(|bound| compare.holds(&value, bound))),
            Self::Network(networks) => value
                .parse()
                .is_ok_and(|address| networks.iter().any(|network| network.contains(address))),
            Self::Null(_) | Self::Constant(_) => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Evaluates a condition against the given request values.
    fn holds(operator: &str, expected: &[&str], actual: &[&str]) -> bool {
        let expected: Vec<String> = expected.iter().map(|&text| text.to_owned()).collect();
        let mut context = ConditionValues::default();
        actual
            .iter()
            .for_each(|&value| context.set("s3:Key", value));
        let condition = Condition::parse(operator, "S3:key", &expected, true).unwrap();
        condition.evaluate(&context)
    }

    #[test]
    fn operators_follow_iam_user_guide() {
        for (operator, expected, yes, no) in [
            ("StringEquals", "aB", "aB", "ab"),
            ("StringEquals", "a*", "a*", "ab"),
            ("StringNotEquals", "a", "b", "a"),
            ("StringEqualsIgnoreCase", "aÄ", "Aä", "b"),
            ("StringNotEqualsIgnoreCase", "aB", "c", "Ab"),
            ("StringLike", "a*z", "abcz", "abc"),
            ("StringNotLike", "a*", "b", "ab"),
            (
                "ArnLike",
                "arn:aws:s3:::b/*",
                "arn:aws:s3:::b/x",
                "arn:aws:s3:::c/x",
            ),
            (
                "ArnEquals",
                "arn:aws:iam::*:user/${aws:username, 'eve'}",
                "arn:aws:iam::1:user/eve",
                "arn:aws:iam::1:2:user/eve",
            ),
            ("ArnNotEquals", "a:b:c:d:e:f", "a:b:c:d:e:g", "a:b:c:d:e:f"),
            ("ArnNotLike", "a:b:c:d:e:*", "a:b:c:d:e", "a:b:c:d:e:f:g"),
            ("Bool", "true", "TRUE", "false"),
            ("BinaryEquals", "YWI=", "ab", "YWI="),
            ("NumericLessThan", "10", "9.5", "10"),
            ("NumericLessThanEquals", "10", "10", "11"),
            ("NumericGreaterThan", "10", "11", "10"),
            ("NumericGreaterThanEquals", "10", "10", "9"),
            ("NumericEquals", "10", "10.0", "x"),
            ("NumericNotEquals", "10", "11", "10"),
            (
                "DateLessThan",
                "2020-04-01T00:00:00Z",
                "2020-03-31T23:59:59Z",
                "1585699200",
            ),
            (
                "DateGreaterThan",
                "2020-04-01",
                "2020-04-01T00:00:01Z",
                "2020-04-01T00:00:00Z",
            ),
            ("IpAddress", "203.0.113.0/24", "203.0.113.9", "203.0.114.9"),
            ("IpAddress", "2001:db8::/32", "2001:db8:1::1", "203.0.113.9"),
            ("IpAddress", "0.0.0.0/0", "1.2.3.4", "2001:db8::1"),
            ("NotIpAddress", "203.0.113.7", "203.0.113.9", "203.0.113.7"),
        ] {
            assert!(
                holds(operator, &[expected], &[yes]),
                "{operator} {expected} {yes}"
            );
            assert!(
                !holds(operator, &[expected], &[no]),
                "{operator} {expected} {no}"
            );
            let is_negated = operator.contains("Not");
            assert_eq!(
                holds(operator, &[expected], &[]),
                is_negated,
                "{operator}, no value"
            );
            let if_exists = format!("{operator}IfExists");
            assert!(holds(&if_exists, &[expected], &[]) && !holds(&if_exists, &[expected], &[no]));
        }
        assert!(holds("Null", &["true"], &[]) && !holds("Null", &["true"], &["a"]));
        assert!(holds("Null", &["false"], &["a"]) && !holds("Null", &["false"], &[]));
    }

    #[test]
    fn set_operators_handle_multivalued_keys() {
        let two = ["a", "b"];
        assert!(holds("StringEquals", &two, &["b"]) && !holds("StringNotEquals", &two, &["b"]));
        assert!(holds("ForAllValues:StringEquals", &two, &["a", "b"]));
        assert!(!holds("ForAllValues:StringEquals", &two, &["a", "c"]));
        assert!(holds("ForAllValues:StringEquals", &two, &[]));
        assert!(holds("ForAnyValue:StringEquals", &two, &["c", "a"]));
        assert!(!holds("ForAnyValue:StringEquals", &two, &["c"]));
        assert!(!holds("ForAnyValue:StringEquals", &two, &[]));
        assert!(holds("ForAnyValue:StringNotEquals", &two, &["a", "c"]));
        assert!(!holds("ForAllValues:StringNotEquals", &two, &["a", "c"]));
    }

    #[test]
    fn ldap_names_match_in_any_spelling() {
        let dn = "cn=a b,ou=groups,o=c";
        for (key, pattern, value, expected) in [
            ("LDAP:groups", "CN=A  B, OU = Groups, O=\\43", dn, true),
            ("ldap:groups", "CN=A*, OU=Groups, *", dn, true),
            ("ldap:groups", "*OU = Groups*", dn, true),
            ("ldap:groups", "CN=${ldap:username, 'A B'}, *", dn, true),
            ("ldap:groups", "CN=A B\\, OU=Groups, *", dn, false),
            ("ldap:username", "Ann", "ann", true),
            ("aws:groups", "*, O=C", dn, true),
            ("aws:groups", "Staff", "staff", false),
            ("aws:username", "UID=Ann, O=C", "uid=ann,o=c", true),
            ("aws:username", "openid=A,O=C", "openid=a,o=c", false),
            ("jwt:groups", "CN=A,O=C", "CN=A,O=C", true),
        ] {
            let mut context = ConditionValues::default();
            context.set(key, value);
            let condition = Condition::parse("StringLike", key, &[pattern.to_owned()], true);
            assert_eq!(condition.unwrap().evaluate(&context), expected, "{pattern}");
        }
    }

    #[test]
    fn rejects_invalid_conditions() {
        for (operator, value) in [
            ("StringIs", "a"),
            ("NumericNotLessThan", "1"),
            ("ForSomeValues:StringEquals", "a"),
            ("NullIfExists", "true"),
            ("NumericEquals", "ten"),
            ("DateEquals", "yesterday"),
            ("IpAddress", "1.2.3.4/33"),
            ("IpAddress", "here"),
            ("Null", "maybe"),
            ("Bool", "maybe"),
            ("BinaryEquals", "a"),
            ("ArnLike", "arn:aws:s3"),
            ("NumericLessThan", "NaN"),
        ] {
            let result = Condition::parse(operator, "aws:x", &[value.to_owned()], true);
            assert!(result.is_err(), "{operator} {value}");
        }
        assert!(Condition::parse("StringEquals", "aws:x", &[], true).is_err());
    }
}
