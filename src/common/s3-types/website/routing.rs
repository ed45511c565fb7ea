//! Selects the object or redirect for a request to a website.

use http::StatusCode;
use percent_encoding::{AsciiSet, CONTROLS, NON_ALPHANUMERIC, utf8_percent_encode};
use quick_xml::escape::escape;
use types::{BucketName, ObjectKey};

use super::{RedirectTarget, Website};
use crate::error::S3Error;
use crate::target::{object_key, without_port};

/// The bytes of a key that are escaped in a URL.
const KEY_ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'_')
    .remove(b'.')
    .remove(b'~')
    .remove(b'/');
/// The same for a rule's replacement, which may start a query or a fragment such as `#!/`.
const REPLACEMENT_ESCAPED: &AsciiSet = &CONTROLS.add(b' ').add(b'\\');

/// The URL that a visitor requested.
#[derive(Debug, Clone, Copy)]
pub struct PageRequest<'a> {
    /// `http` or `https`.
    pub protocol: &'a str,
    /// The `Host` header.
    pub host: &'a str,
    /// The decoded path without its first slash.
    pub path: &'a str,
    /// The query as it was sent. It only passes into redirects.
    pub query: Option<&'a str>,
}

/// A redirect response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WebsiteRedirect {
    /// A 3xx status.
    pub status: StatusCode,
    /// The `Location` header.
    pub location: String,
}

impl PageRequest<'_> {
    fn is_folder(&self) -> bool {
        self.path.is_empty() || self.path.ends_with('/')
    }

    /// Returns the redirect from `/dir` to `/dir/`.
    pub fn redirect_to_folder(&self) -> WebsiteRedirect {
        let path = format!("{}/", utf8_percent_encode(self.path, KEY_ESCAPED));
        WebsiteRedirect {
            status: StatusCode::FOUND,
            location: self.local_url(&path),
        }
    }

    /// Returns a URL on the same host for an encoded path, with the request's query.
    fn local_url(&self, path: &str) -> String {
        // A browser would read `//name` as another host.
        let url = match path.strip_prefix('/') {
            Some(rest) => format!("/%2F{rest}"),
            None => format!("/{path}"),
        };
        match self.query {
            Some(query) if !url.contains(['?', '#']) => format!("{url}?{query}"),
            _ => url,
        }
    }

    /// Builds a redirect. `rest` is the path after the prefix that the rule matched.
    fn redirect_to(&self, target: &RedirectTarget, rest: &str) -> WebsiteRedirect {
        let (replacement, kept) = match (&target.key, &target.key_prefix) {
            (Some(key), _) => (key.as_str(), ""),
            (None, Some(prefix)) => (prefix.as_str(), rest),
            (None, None) => ("", self.path),
        };
        let url = self.local_url(&format!(
            "{}{}",
            utf8_percent_encode(replacement.trim_start_matches('/'), REPLACEMENT_ESCAPED),
            utf8_percent_encode(kept, KEY_ESCAPED)
        ));
        let protocol = target.protocol.as_deref().unwrap_or(self.protocol);
        let location = match &target.host {
            Some(host) => format!("{protocol}://{host}{url}"),
            None if protocol == self.protocol => url,
            None => format!("{protocol}://{}{url}", without_port(self.host)),
        };
        let status = target
            .status
            .and_then(|code| StatusCode::from_u16(code).ok());
        WebsiteRedirect {
            status: status.unwrap_or(StatusCode::MOVED_PERMANENTLY),
            location,
        }
    }
}

impl Website {
    /// Returns the redirect that applies before the object is read, or after that failed with
    /// `error`.
    pub fn find_redirect(
        &self,
        page: &PageRequest<'_>,
        error: Option<StatusCode>,
    ) -> Option<WebsiteRedirect> {
        if let Some(target) = &self.redirect_all {
            return Some(page.redirect_to(target, page.path));
        }
        let error = error.map(|status| status.as_u16());
        self.rules.iter().find_map(|rule| {
            let prefix = rule.key_prefix.as_deref().unwrap_or_default();
            let rest = page.path.strip_prefix(prefix)?;
            (rule.error_status == error).then(|| page.redirect_to(&rule.target, rest))
        })
    }

    /// Returns the key to serve: the path itself, or the index document of a folder.
    ///
    /// # Errors
    ///
    /// `KeyTooLongError` or `InvalidArgument` if that is not a valid key.
    pub fn page_key(&self, page: &PageRequest<'_>) -> Result<ObjectKey, S3Error> {
        let suffix = self.index_suffix.as_deref().filter(|_| page.is_folder());
        object_key(&format!("{}{}", page.path, suffix.unwrap_or_default()))
    }

    /// Returns the index document that makes a path without a final slash a folder.
    pub fn folder_index_key(&self, page: &PageRequest<'_>) -> Option<ObjectKey> {
        let suffix = self.index_suffix.as_deref().filter(|_| !page.is_folder())?;
        object_key(&format!("{}/{suffix}", page.path)).ok()
    }
}

/// Returns the path-style S3 path of an object. No key can add a query or leave the bucket.
pub fn website_object_path(bucket: &BucketName, key: &ObjectKey) -> String {
    format!(
        "/{bucket}/{}",
        utf8_percent_encode(key.as_str(), KEY_ESCAPED)
    )
}

/// Renders the page for an error that has no error document. Empty details are omitted.
pub fn website_error_page(status: StatusCode, details: &[(&str, &str)]) -> String {
    let details = details.iter().filter(|(_, value)| !value.is_empty());
    let items: Vec<_> = details
        .map(|(name, value)| format!("<li>{name}: {}</li>", escape(*value)))
        .collect();
    format!(
        "<!doctype html>\n<html lang=\"en\">\n<title>{status}</title>\n<h1>{status}</h1>\n\
         <ul>\n{}\n</ul>\n</html>\n",
        items.join("\n")
    )
}
