//! Parsing of drive URLs into a node address and a path.

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, Ipv6Addr};
use std::path::PathBuf;

use s3_types::decode_path;
use types::NodeId;

use crate::error::Error;
use crate::values::Address;

/// The scheme that clients use. Traffic between nodes always uses TLS.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scheme {
    /// Plain HTTP.
    Http,
    /// HTTPS.
    Https,
}

impl fmt::Display for Scheme {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Http => "http",
            Self::Https => "https",
        })
    }
}

/// The address of a node, from the URLs of its drives. Displayed as `HOST:PORT`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeAddress {
    /// The scheme that clients use.
    pub scheme: Scheme,
    /// A name or address, in lower case, without brackets.
    pub host: String,
    /// The port; never 0.
    pub port: u16,
}

impl NodeAddress {
    /// Parses the displayed form.
    pub fn parse(scheme: Scheme, text: &str) -> Option<Self> {
        let Address { host, port } = Address::parse(text)?;
        Some(Self { scheme, host, port })
    }
}

impl fmt::Display for NodeAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.host.parse::<Ipv6Addr>() {
            Ok(address) => write!(f, "[{address}]:{}", self.port),
            Err(_) => write!(f, "{}:{}", self.host, self.port),
        }
    }
}

/// The directory of a drive, and the node that it is on.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Endpoint {
    /// The node.
    pub node: NodeId,
    /// The absolute path on that node.
    pub path: PathBuf,
}

/// Returns whether a drive argument is a URL rather than a local directory.
pub(crate) fn is_url(drive: &str) -> bool {
    drive.contains("://")
}

/// Assigns node IDs, from 1, in order of first appearance.
#[derive(Debug, Default)]
pub(crate) struct Nodes {
    addresses: Vec<NodeAddress>,
    ids: BTreeMap<(String, u16), NodeId>,
}

impl Nodes {
    /// Parses a drive URL into its node ID and path. `default_port` is this server's own port.
    pub(crate) fn add_url(
        &mut self,
        url: &str,
        default_port: u16,
    ) -> Result<(NodeId, String), Error> {
        let (address, path) =
            parse(url, default_port).map_err(|reason| Error::setting(url, reason))?;
        if let Some(first) = self
            .addresses
            .first()
            .filter(|first| first.scheme != address.scheme)
        {
            let problem = format!(
                "all drives must use the same scheme, and earlier ones use {}://",
                first.scheme
            );
            return Err(Error::setting(url, problem));
        }
        let key = (address.host.clone(), address.port);
        let node = *self.ids.entry(key).or_insert_with(|| {
            self.addresses.push(address);
            NodeId::new(self.addresses.len() as u64)
        });
        Ok((node, path))
    }

    pub(crate) fn into_addresses(self) -> Vec<NodeAddress> {
        self.addresses
    }
}

fn parse(url: &str, default_port: u16) -> Result<(NodeAddress, String), String> {
    let (scheme, rest) = url.split_once("://").unwrap_or(("", url));
    let scheme = match scheme.to_ascii_lowercase().as_str() {
        "http" => Scheme::Http,
        "https" => Scheme::Https,
        other => return Err(format!("{other:?} is neither http nor https")),
    };
    if rest.contains(['?', '#']) {
        return Err("a drive URL must not have a query or fragment".to_owned());
    }
    let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    if authority.contains('@') {
        return Err("a drive URL must not have a user or password".to_owned());
    }
    // A colon inside of brackets belongs to an IPv6 address.
    let has_port = authority.contains(':') && !authority.ends_with(']');
    if !has_port && default_port == 0 {
        return Err("the URL needs a port, because --address has port 0".to_owned());
    }
    let host_port = if has_port {
        authority.to_owned()
    } else {
        format!("{authority}:{default_port}")
    };
    let address = Address::parse(&host_port)
        .filter(|address| address.port > 0 && is_node_host(&address.host));
    let address = address.ok_or_else(|| format!("{authority:?} is not HOST or HOST:PORT"))?;
    let path = decode_path(path).map_err(|_| "invalid percent-encoding")?;
    if path.is_empty() {
        return Err("the URL has no path".to_owned());
    }
    let node = NodeAddress {
        scheme,
        host: address.host.to_ascii_lowercase(),
        port: address.port,
    };
    Ok((node, path))
}

/// Returns whether `host` can identify a node. If its last label is numeric it must be a valid IP
/// address, and it must not be the wildcard address.
fn is_node_host(host: &str) -> bool {
    let last = host.rsplit('.').next().unwrap_or_default();
    let numeric = last.bytes().all(|byte| byte.is_ascii_digit());
    match host.parse::<IpAddr>() {
        Ok(address) => !address.is_unspecified(),
        Err(_) => !numeric,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_invalid_drive_urls() {
        let table = [
            ("ftp://a/d", "\"ftp\" is neither http nor https"),
            ("://a/d", "\"\" is neither http nor https"),
            (
                "http://a/d?x=1",
                "a drive URL must not have a query or fragment",
            ),
            (
                "http://a/d#x",
                "a drive URL must not have a query or fragment",
            ),
            (
                "http://u:p@a/d",
                "a drive URL must not have a user or password",
            ),
            ("http://a", "the URL has no path"),
            ("http://a/%2", "invalid percent-encoding"),
            ("http://a/%+1", "invalid percent-encoding"),
            ("http://a/%zz", "invalid percent-encoding"),
            ("http://a/%ff", "invalid percent-encoding"),
            ("http:///d", "\"\" is not HOST or HOST:PORT"),
            ("http://:9000/d", "\":9000\" is not HOST or HOST:PORT"),
            ("http://a:/d", "\"a:\" is not HOST or HOST:PORT"),
            ("http://a:0/d", "\"a:0\" is not HOST or HOST:PORT"),
            ("http://a:x/d", "\"a:x\" is not HOST or HOST:PORT"),
            ("http://a:65536/d", "\"a:65536\" is not HOST or HOST:PORT"),
            ("http://a b/d", "\"a b\" is not HOST or HOST:PORT"),
            ("http://a..b/d", "\"a..b\" is not HOST or HOST:PORT"),
            (
                "http://10.0.0.256/d",
                "\"10.0.0.256\" is not HOST or HOST:PORT",
            ),
            ("http://10.0.1/d", "\"10.0.1\" is not HOST or HOST:PORT"),
            ("http://0.0.0.0/d", "\"0.0.0.0\" is not HOST or HOST:PORT"),
            ("http://[::]/d", "\"[::]\" is not HOST or HOST:PORT"),
            ("http://[::1/d", "\"[::1\" is not HOST or HOST:PORT"),
            ("http://::1/d", "\"::1\" is not HOST or HOST:PORT"),
        ];
        for (url, problem) in table {
            assert_eq!(parse(url, 9000), Err(problem.to_owned()), "{url}");
        }
        assert_eq!(
            parse("http://a/d", 0),
            Err("the URL needs a port, because --address has port 0".to_owned())
        );
    }

    #[test]
    fn parses_node_and_path() {
        let table = [
            ("http://a/d", "a:9000", "/d"),
            (
                "http://Node-1.Example.org:80/mnt/d",
                "node-1.example.org:80",
                "/mnt/d",
            ),
            ("HTTP://10.0.0.1:1/a%20b", "10.0.0.1:1", "/a b"),
            ("http://[::1]/d", "[::1]:9000", "/d"),
            ("http://[0:0::1]:7/d/", "[::1]:7", "/d/"),
        ];
        for (url, node, path) in table {
            let (address, found) = parse(url, 9000).unwrap();
            assert_eq!(
                (address.to_string().as_str(), found.as_str()),
                (node, path),
                "{url}"
            );
        }
    }
}
