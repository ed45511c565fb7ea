//! Determines the client's address and scheme behind trusted reverse proxies.

use std::net::{IpAddr, SocketAddr};

use http::header::{FORWARDED, HeaderName};
use http::{HeaderMap, HeaderValue};
use server_config::TrustedProxies;

use crate::listen::{Caller, Scheme};

const X_FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");

/// Applies the forwarding headers to `caller` if it is a trusted proxy.
pub fn resolve_caller(proxies: &TrustedProxies, mut caller: Caller, headers: &HeaderMap) -> Caller {
    let from = caller.address.ip().to_canonical();
    caller.address.set_ip(client_ip(proxies, from, headers));
    if proxies.trusts(from) {
        // The version that the proxy negotiated is not that of its client.
        caller.is_tls13 = false;
        let forwarded = headers.get_all(X_FORWARDED_PROTO).iter().next_back();
        match forwarded.map(HeaderValue::as_bytes) {
            Some(b"https") => caller.scheme = Scheme::Https,
            Some(b"http") => caller.scheme = Scheme::Http,
            _ => {}
        }
    }
    caller
}

/// Returns the address that connected to the outermost trusted proxy, or `from` if there is
/// none.
///
/// Each proxy appends its peer, so the list is read backwards up to the first untrusted
/// address.
fn client_ip(proxies: &TrustedProxies, from: IpAddr, headers: &HeaderMap) -> IpAddr {
    let mut client = from;
    if !proxies.trusts(client) {
        return client;
    }
    for hop in forwarded_hops(headers).iter().rev() {
        let Some(hop) = parse_address(hop) else {
            break;
        };
        client = hop;
        if !proxies.trusts(client) {
            break;
        }
    }
    client
}

/// Returns the forwarded addresses in order. Reads only the first kind of header present, because a
/// proxy may pass other kinds through from the client.
fn forwarded_hops(headers: &HeaderMap) -> Vec<&str> {
    let all = |name: &str| -> Vec<&str> {
        let values = headers.get_all(name).into_iter();
        // Treat a non-ASCII value as an invalid address.
        let values = values.map(|value| value.to_str().unwrap_or_default());
        values
            .flat_map(|value| value.split(','))
            .map(str::trim)
            .collect()
    };
    let kinds = ["x-forwarded-for", "x-real-ip"].map(all);
    if let Some(forwarded) = kinds.into_iter().find(|forwarded| !forwarded.is_empty()) {
        return forwarded;
    }
    let hops = all(FORWARDED.as_str()).into_iter();
    hops.map(|hop| {
        let mut pairs = hop.split(';').filter_map(|pair| pair.split_once('='));
        let client = pairs.find(|(name, _)| name.trim().eq_ignore_ascii_case("for"));
        client.map_or("", |(_, client)| client.trim().trim_matches('"'))
    })
    .collect()
}

/// Parses an address with an optional port and optional IPv6 brackets.
fn parse_address(text: &str) -> Option<IpAddr> {
    let with_port = |text: &str| Some(text.parse::<SocketAddr>().ok()?.ip());
    let bare = text
        .strip_prefix('[')
        .and_then(|text| text.strip_suffix(']'));
    let address = bare.unwrap_or(text).parse().ok();
    Some(address.or_else(|| with_port(text))?.to_canonical())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn client(from: &str, headers: &[(&'static str, &'static str)]) -> String {
        let proxies = TrustedProxies::parse("10.0.0.0/8, 2001:db8::7").unwrap();
        let mut map = HeaderMap::new();
        for (name, value) in headers {
            let name = HeaderName::from_static(name);
            map.append(name, HeaderValue::from_static(value));
        }
        let address = SocketAddr::new(from.parse().unwrap(), 80);
        let scheme = Scheme::Http;
        let caller = resolve_caller(
            &proxies,
            Caller {
                address,
                scheme,
                is_tls13: false,
                via: "",
            },
            &map,
        );
        caller.address.ip().to_string()
    }

    #[test]
    fn ignores_forwarding_headers_from_untrusted_peers() {
        let forged = [
            ("x-forwarded-for", "1.1.1.1"),
            ("x-real-ip", "1.1.1.1"),
            ("forwarded", "for=1.1.1.1"),
        ];
        assert_eq!(client("203.0.113.9", &forged), "203.0.113.9");
        assert_eq!(client("10.0.0.1", &forged), "1.1.1.1");
        assert_eq!(client("::ffff:10.0.0.1", &forged), "1.1.1.1");
        assert_eq!(client("10.0.0.1", &[]), "10.0.0.1");
    }

    #[test]
    fn takes_scheme_only_from_trusted_proxies() {
        let proxies = TrustedProxies::parse("10.0.0.0/8").unwrap();
        let mut headers = HeaderMap::new();
        headers.insert(X_FORWARDED_PROTO, HeaderValue::from_static("https"));
        for (from, headers, scheme) in [
            ("10.0.0.1:80", &headers, Scheme::Https),
            ("10.0.0.1:80", &HeaderMap::new(), Scheme::Http),
            ("203.0.113.9:80", &headers, Scheme::Http),
        ] {
            let caller = Caller {
                address: from.parse().unwrap(),
                scheme: Scheme::Http,
                is_tls13: false,
                via: "",
            };
            assert_eq!(
                resolve_caller(&proxies, caller, headers).scheme,
                scheme,
                "{from}"
            );
        }
    }

    #[test]
    fn ignores_hops_supplied_by_the_client() {
        let client_for = |value| client("10.0.0.1", &[("x-forwarded-for", value)]);
        assert_eq!(client_for("1.1.1.1, 203.0.113.9"), "203.0.113.9");
        assert_eq!(client_for("1.1.1.1, 203.0.113.9, 10.0.0.2"), "203.0.113.9");
        assert_eq!(client_for("1.1.1.1, unknown, 10.0.0.2"), "10.0.0.2");
        assert_eq!(client_for("10.0.0.3, 10.0.0.2"), "10.0.0.3");
        let lines = [
            ("x-forwarded-for", "1.1.1.1"),
            ("x-forwarded-for", "203.0.113.9"),
        ];
        assert_eq!(client("10.0.0.1", &lines), "203.0.113.9");
        let both = [("forwarded", "for=1.1.1.1"), ("x-real-ip", "203.0.113.9")];
        assert_eq!(client("10.0.0.1", &both), "203.0.113.9");
    }

    #[test]
    fn parses_forwarded_address_formats() {
        for (name, value, expected) in [
            ("x-forwarded-for", "203.0.113.9:4711", "203.0.113.9"),
            ("x-forwarded-for", "2001:db8::9", "2001:db8::9"),
            ("x-forwarded-for", "[2001:db8::9]:4711", "2001:db8::9"),
            ("x-real-ip", "[2001:db8::9]", "2001:db8::9"),
            (
                "forwarded",
                "for=1.1.1.1, For=203.0.113.9;proto=https",
                "203.0.113.9",
            ),
            (
                "forwarded",
                "by=b; for=\"[2001:db8::9]:4711\"",
                "2001:db8::9",
            ),
            ("forwarded", "for=_hidden", "10.0.0.1"),
            ("forwarded", "proto=https", "10.0.0.1"),
        ] {
            assert_eq!(client("10.0.0.1", &[(name, value)]), expected, "{value}");
        }
        for invalid in ["10.0.0.0/33", "proxy.example", "10.0.0.1,"] {
            assert_eq!(TrustedProxies::parse(invalid), None, "{invalid}");
        }
    }
}
