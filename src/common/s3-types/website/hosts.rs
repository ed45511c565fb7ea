//! Maps the host names of websites to buckets, and back.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use types::BucketName;

use crate::target::{bucket_name, without_port};

/// The host names of websites. All names are in lower case and have no port.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct WebsiteHosts {
    /// Bucket names by host, chosen by an administrator. They take precedence.
    pub aliases: BTreeMap<String, String>,
    /// The domains under which each bucket is `BUCKET.DOMAIN`.
    pub domains: Vec<String>,
    /// The deployment's own hosts, which a user must not claim by naming a bucket.
    pub reserved: Vec<String>,
    /// The domains of the S3 API. They and the hosts below them are no custom domains.
    pub s3_domains: Vec<String>,
}

impl WebsiteHosts {
    /// Returns the bucket that a `Host` header selects. The bucket may not exist.
    pub fn resolve(&self, host: &str) -> Option<BucketName> {
        let host = without_port(host)
            .trim_end_matches('.')
            .to_ascii_lowercase();
        if let Some(bucket) = self.aliases.get(&host) {
            return bucket_name(bucket).ok();
        }
        let is_own = [&self.reserved, &self.domains, &self.s3_domains]
            .iter()
            .any(|names| names.contains(&host));
        if is_own || !host.contains('.') || host.parse::<Ipv4Addr>().is_ok() {
            return None;
        }
        match subdomain(&host, &self.domains) {
            Some(bucket) => bucket_name(bucket).ok(),
            None if subdomain(&host, &self.s3_domains).is_some() => None,
            None => bucket_name(&host).ok(),
        }
    }

    /// Returns the preferred host that resolves to `bucket`.
    fn host_of(&self, bucket: &BucketName) -> Option<String> {
        let subdomains = self
            .domains
            .iter()
            .map(|domain| format!("{bucket}.{domain}"));
        let mut hosts = self
            .aliases
            .keys()
            .cloned()
            .chain([bucket.to_string()])
            .chain(subdomains);
        hosts.find(|host| self.resolve(host).as_ref() == Some(bucket))
    }
}

/// Returns the part of `host` before the longest of the domains that it is under.
fn subdomain<'a>(host: &'a str, domains: &[String]) -> Option<&'a str> {
    domains
        .iter()
        .filter_map(|domain| host.strip_suffix(domain.as_str())?.strip_suffix('.'))
        .min_by_key(|rest| rest.len())
}

/// How visitors reach the website listener.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WebsiteEndpoint {
    /// The host names.
    pub hosts: WebsiteHosts,
    /// The public port. 80 and 443 imply their protocols.
    pub port: u16,
    /// Whether the listener uses TLS.
    pub has_tls: bool,
}

impl WebsiteEndpoint {
    /// Returns the URL of a bucket's website, unless no host resolves to the bucket.
    pub fn url(&self, bucket: &BucketName) -> Option<String> {
        let host = self.hosts.host_of(bucket)?;
        Some(match self.port {
            80 => format!("http://{host}/"),
            443 => format!("https://{host}/"),
            port if self.has_tls => format!("https://{host}:{port}/"),
            port => format!("http://{host}:{port}/"),
        })
    }
}
