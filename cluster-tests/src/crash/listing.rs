//! Paginated object listing for the crash tests.

use std::collections::BTreeMap;

use super::workload::{BUCKET, Violation, error_code};
use crate::load::connection::{BodyHandling, Connection, Request};
use crate::load::list::page_query;

/// Size and ETag of every key listed.
pub type ListedObjects = BTreeMap<String, (u64, String)>;

/// Lists the keys that start with `prefix`.
///
/// # Errors
///
/// Fails if a request fails, a page is malformed, or a key is out of order or lacks the prefix.
pub async fn list_objects(
    connection: &mut Connection,
    prefix: &str,
) -> Result<ListedObjects, Violation> {
    let mut objects = ListedObjects::new();
    let mut last = String::new();
    loop {
        let text = fetch_page(connection, prefix, &last)
            .await
            .map_err(Violation::Unavailable)?;
        for (key, size, etag) in parse_entries(&text).map_err(Violation::Inconsistent)? {
            if key <= last || !key.starts_with(prefix) {
                return Err(Violation::Inconsistent(format!(
                    "LIST {prefix}: {key} after {last}"
                )));
            }
            last.clone_from(&key);
            objects.insert(key, (size, etag));
        }
        if !text.contains("<IsTruncated>true</IsTruncated>") {
            return Ok(objects);
        }
    }
}

async fn fetch_page(
    connection: &mut Connection,
    prefix: &str,
    after: &str,
) -> Result<String, String> {
    let path = format!("/{BUCKET}");
    let query = page_query(prefix, after);
    let request = Request {
        query: &query,
        ..Request::new("GET", &path)
    };
    let response = connection.round_trip(&request, BodyHandling::Collect).await;
    let response = response.map_err(|error| format!("LIST: {error}"))?;
    match response.status {
        200 => Ok(String::from_utf8_lossy(&response.body).into_owned()),
        status => Err(format!("LIST: {status} {}", error_code(&response.body))),
    }
}

/// Parses the key, size and ETag of each entry. Test keys need no XML unescaping.
fn parse_entries(text: &str) -> Result<Vec<(String, u64, String)>, String> {
    let parsed = text.split("<Contents>").skip(1).map(|entry| {
        let size = xml_field(entry, "Size")?.parse().ok()?;
        Some((xml_field(entry, "Key")?.to_owned(), size, etag(entry)?))
    });
    parsed
        .map(|entry| entry.ok_or_else(|| format!("LIST: malformed page: {text}")))
        .collect()
}

/// Returns the text of the first element called `name`.
pub(super) fn xml_field<'t>(text: &'t str, name: &str) -> Option<&'t str> {
    let (_, rest) = text.split_once(&format!("<{name}>"))?;
    rest.split('<').next()
}

/// Returns the unquoted ETag of an entry.
pub(super) fn etag(entry: &str) -> Option<String> {
    let etag = xml_field(entry, "ETag")?;
    let etag = etag.replace("&quot;", "").replace("&#34;", "");
    Some(etag.replace('"', ""))
}

#[cfg(test)]
mod tests {
    use super::parse_entries;

    #[test]
    fn parses_entries_and_rejects_missing_size() {
        assert!(parse_entries("<Contents><Key>a</Key><ETag>x</ETag></Contents>").is_err());
        let page = "<Contents><Key>a</Key><ETag>&quot;x&quot;</ETag><Size>3</Size></Contents><Contents>\
            <Key>b</Key><Size>4</Size><ETag>\"y\"</ETag></Contents>";
        let a = ("a".into(), 3, "x".into());
        let b = ("b".into(), 4, "y".into());
        assert_eq!(parse_entries(page), Ok(vec![a, b]));
    }
}
