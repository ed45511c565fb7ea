//! Parses libpq connection strings. The client library's parser lacks the TLS parameters.

use std::collections::BTreeMap;

use url::Url;

use crate::values::percent_decode;

/// Returns the parameters of a `postgres://` URL or a list of `NAME=VALUE` pairs.
///
/// Source: PostgreSQL manual, "Connection Strings".
pub(super) fn parse(text: &str) -> Option<BTreeMap<String, String>> {
    if text.starts_with("postgres://") || text.starts_with("postgresql://") {
        parse_url(text)
    } else {
        parse_pairs(text)
    }
}

fn parse_url(text: &str) -> Option<BTreeMap<String, String>> {
    let url = Url::parse(text).ok()?;
    let port = url.port().map(|port| port.to_string());
    let parts = [
        ("host", url.host_str()),
        ("port", port.as_deref()),
        ("user", Some(url.username())),
        ("password", url.password()),
        ("dbname", url.path().strip_prefix('/')),
    ];
    let decode =
        |(name, part): (&str, Option<&str>)| Some((name.to_owned(), percent_decode(part?)));
    let parts = parts.into_iter().filter_map(decode);
    Some(parts.chain(url.query_pairs().into_owned()).collect())
}

fn parse_pairs(mut text: &str) -> Option<BTreeMap<String, String>> {
    let mut parameters = BTreeMap::new();
    while !text.trim().is_empty() {
        let (name, rest) = text.split_once('=')?;
        let rest = rest.trim_start();
        let is_quoted = rest.starts_with('\'');
        let mut letters = rest[usize::from(is_quoted)..].chars();
        let mut value = String::new();
        loop {
            match letters.next() {
                None if is_quoted => return None,
                None => break,
                Some('\'') if is_quoted => break,
                Some(letter) if letter.is_whitespace() && !is_quoted => break,
                Some('\\') => value.push(letters.next()?),
                Some(letter) => value.push(letter),
            }
        }
        parameters.insert(name.trim().to_owned(), value);
        text = letters.as_str();
    }
    Some(parameters)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pairs_and_urls_give_the_same_parameters() {
        let pairs =
            parse(r"host=db port = 5 user=u password='a \'b\' =\\' dbname=d sslmode=require");
        let url = parse("postgres://u:a%20'b'%20%3D%5C@db:5/d?sslmode=require");
        assert_eq!(pairs, url);
        assert_eq!(pairs.unwrap()["password"], r"a 'b' =\");
    }

    #[test]
    fn rejects_unterminated_values() {
        for text in ["host", "host=a b", "password='a", r"password=a\"] {
            assert_eq!(parse(text), None, "{text}");
        }
    }
}
