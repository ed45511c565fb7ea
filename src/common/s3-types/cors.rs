//! The CORS rules of a bucket (S3 User Guide, "Elements of a CORS configuration").

use http::HeaderName;
use serde::{Deserialize, Serialize};

use crate::error::{ErrorCode, S3Error};
use crate::xml::{Document, Element};

/// Maximum size of a configuration, as in AWS.
const BODY_MAX: usize = 64 << 10;
/// Maximum number of rules, as in AWS.
const RULES_MAX: usize = 100;
/// Maximum length of a rule's ID, in characters.
const ID_LEN_MAX: usize = 255;
/// Maximum number of headers in a preflight request.
const REQUESTED_HEADERS_MAX: usize = 100;
/// Maximum bytes of header patterns that one request may have compared. Anyone can send a preflight
/// request, and each of its headers is compared with every pattern.
const COMPARED_BYTES_MAX: usize = 256 << 10;
const METHODS: [&str; 5] = ["GET", "HEAD", "PUT", "POST", "DELETE"];
const ANY: &str = "*";

/// One CORS rule.
///
/// The cluster state stores this type, so its serialized names must not change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CorsRule {
    /// An optional name.
    pub id: Option<String>,
    /// The origins that the rule applies to, each with at most one `*`.
    pub allowed_origins: Vec<String>,
    /// The methods that these origins may use.
    pub allowed_methods: Vec<String>,
    /// The request headers that they may send, each with at most one `*`.
    pub allowed_headers: Vec<String>,
    /// The response headers that their scripts may read.
    pub expose_headers: Vec<String>,
    /// How long a browser may cache a preflight response, in seconds.
    pub max_age_seconds: Option<u32>,
}

/// The parts of a cross-origin request that select a rule.
#[derive(Debug, Clone, Copy)]
pub struct CorsRequest<'a> {
    /// The `Origin` header.
    pub origin: &'a str,
    /// The request's method, or the one that a preflight request announces.
    pub method: &'a str,
    /// The names in `Access-Control-Request-Headers`.
    pub headers: &'a [&'a str],
}

impl CorsRequest<'_> {
    /// Returns the first rule that allows the request's origin, its method and all its headers.
    /// Returns `None` also if finding it would take too many comparisons.
    pub fn find_rule(self, rules: &[CorsRule]) -> Option<&CorsRule> {
        if self.headers.len() > REQUESTED_HEADERS_MAX {
            return None;
        }
        let is_listed =
            |patterns: &[String], text: &str| patterns.iter().any(|pattern| matches(pattern, text));
        let mut budget = COMPARED_BYTES_MAX;
        for rule in rules {
            let has_method = rule
                .allowed_methods
                .iter()
                .any(|method| method == self.method);
            if !has_method || !is_listed(&rule.allowed_origins, self.origin) {
                continue;
            }
            let patterns = &rule.allowed_headers;
            let len: usize = patterns
                .iter()
                .map(|pattern| size_of::<String>() + pattern.len())
                .sum();
            budget = budget.checked_sub(len * self.headers.len())?;
            if self.headers.iter().all(|name| is_listed(patterns, name)) {
                return Some(rule);
            }
        }
        None
    }
}

impl CorsRule {
    /// Returns whether the rule applies to every origin.
    pub fn allows_any_origin(&self) -> bool {
        self.allowed_origins.iter().any(|origin| origin == ANY)
    }

    fn parse(element: &Element) -> Result<Self, S3Error> {
        element.allow_only(&[
            "ID",
            "AllowedOrigin",
            "AllowedMethod",
            "AllowedHeader",
            "ExposeHeader",
            "MaxAgeSeconds",
        ])?;
        let text = |name| element.child(name)?.map(Element::trimmed_text).transpose();
        let max_age = text("MaxAgeSeconds")?.map(str::parse).transpose();
        let rule = Self {
            id: text("ID")?.map(str::to_owned),
            allowed_origins: element.child_texts("AllowedOrigin")?,
            allowed_methods: element.child_texts("AllowedMethod")?,
            allowed_headers: element.child_texts("AllowedHeader")?,
            expose_headers: element.child_texts("ExposeHeader")?,
            max_age_seconds: max_age
                .map_err(|_| element.invalid("needs a MaxAgeSeconds from 0 to 4294967295"))?,
        };
        rule.validate()?;
        Ok(rule)
    }

    fn validate(&self) -> Result<(), S3Error> {
        if self.allowed_origins.is_empty() || self.allowed_methods.is_empty() {
            let message = "CORSRule needs an AllowedOrigin and an AllowedMethod.";
            return Err(S3Error::new(ErrorCode::MalformedXML, message));
        }
        let invalid = |message: String| Err(S3Error::invalid_request(message));
        if self
            .id
            .as_ref()
            .is_some_and(|id| id.chars().count() > ID_LEN_MAX)
        {
            return invalid(format!(
                "The ID of a CORS rule can have at most {ID_LEN_MAX} characters."
            ));
        }
        if let Some(method) = self
            .allowed_methods
            .iter()
            .find(|method| !METHODS.contains(&method.as_str()))
        {
            return invalid(format!(
                "Found unsupported HTTP method in CORS config. Unsupported method is {method}"
            ));
        }
        for (name, patterns) in [
            ("AllowedOrigin", &self.allowed_origins),
            ("AllowedHeader", &self.allowed_headers),
        ] {
            if let Some(pattern) = patterns
                .iter()
                .find(|pattern| pattern.matches(ANY).count() > 1)
            {
                return invalid(format!(
                    "{name} \"{pattern}\" can not have more than one wildcard."
                ));
            }
        }
        // These names are copied into responses, so they must not be able to start another header.
        if let Some(name) = self
            .expose_headers
            .iter()
            .find(|name| HeaderName::try_from(name.as_str()).is_err())
        {
            return invalid(format!(
                "ExposeHeader \"{name}\" is not a valid header name."
            ));
        }
        Ok(())
    }
}

/// Returns whether `text` matches a pattern with at most one `*`, ignoring ASCII case.
fn matches(pattern: &str, text: &str) -> bool {
    let Some((prefix, suffix)) = pattern.split_once(ANY) else {
        return pattern.eq_ignore_ascii_case(text);
    };
    let text = text.as_bytes();
    text.len() >= prefix.len() + suffix.len()
        && text[..prefix.len()].eq_ignore_ascii_case(prefix.as_bytes())
        && text[text.len() - suffix.len()..].eq_ignore_ascii_case(suffix.as_bytes())
}

/// Parses the body of `PutBucketCors`.
///
/// # Errors
///
/// - `MalformedXML` unless it has a rule, and each rule has an origin and a method.
/// - `InvalidRequest` for too many rules, an unknown method, or an invalid pattern or header name.
pub fn parse_cors(body: &[u8]) -> Result<Vec<CorsRule>, S3Error> {
    let root = Element::parse(body, "CORSConfiguration", BODY_MAX)?;
    root.allow_only(&["CORSRule"])?;
    match root.children.len() {
        0 => Err(root.invalid("needs a CORSRule")),
        1..=RULES_MAX => root.children.iter().map(CorsRule::parse).collect(),
        _ => Err(S3Error::invalid_request(format!(
            "The number of CORS rules should not exceed allowed limit of {RULES_MAX} rules."
        ))),
    }
}

/// Serializes the `GetBucketCors` response.
pub fn cors_configuration(rules: &[CorsRule]) -> String {
    let mut document = Document::new("CORSConfiguration");
    for rule in rules {
        document.element("CORSRule", |xml| {
            for (name, values) in [
                ("AllowedHeader", &rule.allowed_headers),
                ("AllowedMethod", &rule.allowed_methods),
                ("AllowedOrigin", &rule.allowed_origins),
                ("ExposeHeader", &rule.expose_headers),
            ] {
                values.iter().for_each(|value| xml.text(name, value));
            }
            xml.optional("ID", rule.id.as_deref());
            if let Some(seconds) = rule.max_age_seconds {
                xml.unescaped_text("MaxAgeSeconds", seconds);
            }
        });
    }
    document.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_that_needs_too_many_comparisons_is_not_allowed() {
        let rule = |patterns: usize| CorsRule {
            id: None,
            allowed_origins: vec![ANY.to_owned()],
            allowed_methods: vec!["PUT".to_owned()],
            allowed_headers: vec!["x-amz-meta-*".to_owned(); patterns],
            expose_headers: Vec::new(),
            max_age_seconds: None,
        };
        for (patterns, headers, expected) in [(50, 100, true), (1500, 3, true), (1500, 100, false)]
        {
            let request = CorsRequest {
                origin: "https://a.org",
                method: "PUT",
                headers: &vec!["x-amz-meta-a"; headers],
            };
            let is_allowed = request.find_rule(&[rule(patterns)]).is_some();
            assert_eq!(is_allowed, expected, "{patterns} {headers}");
        }
    }

    #[test]
    fn wildcard_matches_any_text_between_prefix_and_suffix() {
        for (pattern, text, expected) in [
            ("*", "null", true),
            ("https://*.a.org", "https://b.c.A.org", true),
            ("https://*.a.org", "https://a.org", false),
            ("https://*.a.org", "https://b.a.org.evil.org", false),
            ("ab*ba", "aba", false),
            ("a*", "ä", false),
            ("https://a.org", "https://a.org:8443", false),
        ] {
            assert_eq!(matches(pattern, text), expected, "{pattern} {text}");
        }
    }
}
