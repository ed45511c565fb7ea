//! The website configuration of a bucket (S3 API Reference, `PutBucketWebsite`).
//!
//! The cluster state stores these types, so their serialized names must not change.

mod hosts;
mod routing;
#[cfg(test)]
mod tests;

use http::uri::Authority;
use serde::{Deserialize, Serialize};

pub use self::hosts::{WebsiteEndpoint, WebsiteHosts};
pub use self::routing::{PageRequest, WebsiteRedirect, website_error_page, website_object_path};
use crate::error::{ErrorCode, S3Error};
use crate::target::object_key;
use crate::xml::{Document, Element};

/// The object header that makes a website redirect instead of serving the object.
pub const WEBSITE_REDIRECT_HEADER: &str = "x-amz-website-redirect-location";
/// Sarsen's header in responses to `GetBucketWebsite` and `PutBucketWebsite`: the site's URL, `off`
/// if the node has no website listener, or `none` if no host name leads to the bucket.
pub const WEBSITE_URL_HEADER: &str = "x-sarsen-website-url";

/// Maximum size of a configuration, as in AWS.
const BODY_MAX: usize = 128 << 10;
/// Maximum number of routing rules, as in AWS.
const RULES_MAX: usize = 50;
/// Maximum length of a host name with a port.
const HOST_LEN_MAX: usize = 260;
const REDIRECT_CODES: [u16; 7] = [301, 302, 303, 304, 305, 307, 308];

/// A website configuration. It has either `redirect_all` alone, or an index suffix.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Website {
    /// The name of the object that is served for a folder, such as `index.html`.
    pub index_suffix: Option<String>,
    /// The key of the object that is served with a 4xx status.
    pub error_key: Option<String>,
    /// The host and protocol that all requests are redirected to.
    pub redirect_all: Option<RedirectTarget>,
    /// The routing rules. The first match applies.
    pub rules: Vec<RoutingRule>,
}

/// A conditional redirect.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoutingRule {
    key_prefix: Option<String>,
    error_status: Option<u16>,
    target: RedirectTarget,
}

/// Where a redirect leads. Parts that are not set are taken from the request.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RedirectTarget {
    /// `http` or `https`.
    pub protocol: Option<String>,
    /// A host name, with an optional port.
    pub host: Option<String>,
    /// Replaces the whole key.
    pub key: Option<String>,
    /// Replaces the prefix that the rule matched.
    pub key_prefix: Option<String>,
    /// The status; 301 by default.
    pub status: Option<u16>,
}

fn child_text(parent: &Element, name: &str) -> Result<Option<String>, S3Error> {
    let text = parent.child(name)?.map(Element::trimmed_text).transpose()?;
    Ok(text.map(str::to_owned))
}

/// Parses a child that holds a key or a part of one, which may be empty.
fn child_key(parent: &Element, name: &str) -> Result<Option<String>, S3Error> {
    let text = child_text(parent, name)?;
    if let Some(key) = text.as_deref().filter(|key| !key.is_empty()) {
        object_key(key)?;
    }
    Ok(text)
}

fn child_status(parent: &Element, name: &str) -> Result<Option<u16>, S3Error> {
    let status = child_text(parent, name)?.map(|text| text.parse::<u16>());
    status
        .transpose()
        .map_err(|_| ErrorCode::MalformedXML.into())
}

impl RedirectTarget {
    fn parse(element: &Element) -> Result<Self, S3Error> {
        let target = Self {
            protocol: child_text(element, "Protocol")?,
            host: child_text(element, "HostName")?,
            key: child_key(element, "ReplaceKeyWith")?,
            key_prefix: child_key(element, "ReplaceKeyPrefixWith")?,
            status: child_status(element, "HttpRedirectCode")?,
        };
        if target == Self::default() {
            return Err(ErrorCode::MalformedXML.into());
        }
        if !matches!(target.protocol.as_deref(), None | Some("http" | "https")) {
            return Err(S3Error::invalid_request(
                "Invalid protocol, protocol can be http or https. If not defined the protocol \
                 will be selected automatically.",
            ));
        }
        let is_host = |host: &str| {
            host.len() <= HOST_LEN_MAX && !host.contains('@') && host.parse::<Authority>().is_ok()
        };
        if !target.host.as_deref().is_none_or(is_host) {
            return Err(S3Error::invalid_request(
                "HostName must be a host name with an optional port, without a protocol or path.",
            ));
        }
        if target.key.is_some() && target.key_prefix.is_some() {
            return Err(S3Error::invalid_request(
                "You can only define ReplaceKeyPrefix or ReplaceKey but not both.",
            ));
        }
        if let Some(code) = target.status.filter(|code| !REDIRECT_CODES.contains(code)) {
            return Err(S3Error::invalid_request(format!(
                "The provided HTTP redirect code ({code}) is not valid. Valid codes are 3XX \
                 except 300."
            )));
        }
        Ok(target)
    }

    fn write(&self, xml: &mut Document) {
        xml.optional("HostName", self.host.as_deref());
        if let Some(status) = self.status {
            xml.unescaped_text("HttpRedirectCode", status);
        }
        xml.optional("Protocol", self.protocol.as_deref());
        xml.optional("ReplaceKeyPrefixWith", self.key_prefix.as_deref());
        xml.optional("ReplaceKeyWith", self.key.as_deref());
    }
}

impl RoutingRule {
    fn parse(element: &Element) -> Result<Self, S3Error> {
        element.allow_only(&["Condition", "Redirect"])?;
        let redirect = element.required_child("Redirect")?;
        redirect.allow_only(&[
            "HostName",
            "HttpRedirectCode",
            "Protocol",
            "ReplaceKeyPrefixWith",
            "ReplaceKeyWith",
        ])?;
        let mut rule = Self {
            key_prefix: None,
            error_status: None,
            target: RedirectTarget::parse(redirect)?,
        };
        if let Some(condition) = element.child("Condition")? {
            condition.allow_only(&["HttpErrorCodeReturnedEquals", "KeyPrefixEquals"])?;
            if condition.children.is_empty() {
                return Err(S3Error::invalid_request(
                    "Condition cannot be empty. To redirect all requests without a condition, \
                     the condition element shouldn't be present.",
                ));
            }
            rule.key_prefix = child_key(condition, "KeyPrefixEquals")?;
            rule.error_status = child_status(condition, "HttpErrorCodeReturnedEquals")?;
        }
        // AWS also accepts 5xx. Here server errors always reach load balancers and monitors.
        if let Some(code) = rule.error_status.filter(|code| !(400..500).contains(code)) {
            return Err(S3Error::invalid_request(format!(
                "The provided HTTP error code ({code}) is not valid. Valid codes are 4XX."
            )));
        }
        Ok(rule)
    }

    fn write(&self, xml: &mut Document) {
        if self.key_prefix.is_some() || self.error_status.is_some() {
            xml.element("Condition", |xml| {
                if let Some(status) = self.error_status {
                    xml.unescaped_text("HttpErrorCodeReturnedEquals", status);
                }
                xml.optional("KeyPrefixEquals", self.key_prefix.as_deref());
            });
        }
        xml.element("Redirect", |xml| self.target.write(xml));
    }
}

fn parse_rules(list: &Element) -> Result<Vec<RoutingRule>, S3Error> {
    list.allow_only(&["RoutingRule"])?;
    match list.children.len() {
        0 => Err(ErrorCode::MalformedXML.into()),
        1..=RULES_MAX => list.children.iter().map(RoutingRule::parse).collect(),
        count => Err(S3Error::invalid_request(format!(
            "{count} routing rules provided, the number of routing rules in a website \
             configuration is limited to {RULES_MAX}."
        ))),
    }
}

/// Parses `IndexDocument` or `ErrorDocument`, whose only child is `field`.
fn parse_document_name(root: &Element, name: &str, field: &str) -> Result<Option<String>, S3Error> {
    let Some(element) = root.child(name)? else {
        return Ok(None);
    };
    element.allow_only(&[field])?;
    let text = child_key(element, field)?.unwrap_or_default();
    if text.is_empty() || field == "Suffix" && text.contains('/') {
        let message = format!("The {name} {field} is not well formed");
        return Err(S3Error::invalid_argument(name, &text, message));
    }
    Ok(Some(text))
}

/// Parses the body of `PutBucketWebsite`.
///
/// # Errors
///
/// - `InvalidArgument` unless it has either a valid index document or only `RedirectAllRequestsTo`.
/// - `InvalidRequest` for an invalid redirect or condition, or too many rules.
/// - `MalformedXML` for unknown, repeated or missing elements.
pub fn parse_website(body: &[u8]) -> Result<Website, S3Error> {
    let root = Element::parse(body, "WebsiteConfiguration", BODY_MAX)?;
    root.allow_only(&[
        "ErrorDocument",
        "IndexDocument",
        "RedirectAllRequestsTo",
        "RoutingRules",
    ])?;
    if let Some(target) = root.child("RedirectAllRequestsTo")? {
        if root.children.len() > 1 {
            return Err(S3Error::invalid_argument(
                "RedirectAllRequestsTo",
                "not null",
                "RedirectAllRequestsTo cannot be provided in conjunction with other Routing Rules.",
            ));
        }
        target.allow_only(&["HostName", "Protocol"])?;
        target.required_child("HostName")?;
        return Ok(Website {
            redirect_all: Some(RedirectTarget::parse(target)?),
            ..Website::default()
        });
    }
    let index_suffix = parse_document_name(&root, "IndexDocument", "Suffix")?;
    if index_suffix.is_none() {
        return Err(S3Error::invalid_argument(
            "IndexDocument",
            "null",
            "A value for IndexDocument Suffix must be provided if RedirectAllRequestsTo is empty",
        ));
    }
    let rules = root.child("RoutingRules")?.map(parse_rules).transpose()?;
    Ok(Website {
        index_suffix,
        error_key: parse_document_name(&root, "ErrorDocument", "Key")?,
        redirect_all: None,
        rules: rules.unwrap_or_default(),
    })
}

/// Serializes the `GetBucketWebsite` response.
pub fn website_configuration(website: &Website) -> String {
    let mut document = Document::new("WebsiteConfiguration");
    if let Some(target) = &website.redirect_all {
        document.element("RedirectAllRequestsTo", |xml| target.write(xml));
    }
    if let Some(suffix) = &website.index_suffix {
        document.element("IndexDocument", |xml| xml.text("Suffix", suffix));
    }
    if let Some(key) = &website.error_key {
        document.element("ErrorDocument", |xml| xml.text("Key", key));
    }
    if !website.rules.is_empty() {
        document.element("RoutingRules", |xml| {
            for rule in &website.rules {
                xml.element("RoutingRule", |xml| rule.write(xml));
            }
        });
    }
    document.finish()
}
