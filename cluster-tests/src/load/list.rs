//! Listing benchmarks: a full paginated listing, or one page repeatedly.

use std::time::Instant;

use anyhow::{Result, bail};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

use super::body::Bodies;
use super::connection::{BodyHandling, Request};
use super::report::{Report, Stats, process_cpu};
use super::run::ServerArgs;

/// The most keys that one page holds.
pub(super) const PAGE_KEYS: u64 = 1000;

/// A summary of one ListObjectsV2 page.
#[derive(Debug, PartialEq, Eq)]
pub struct Page {
    /// Entries of `Contents`.
    pub keys: u64,
    /// Entries of `CommonPrefixes`.
    pub prefixes: u64,
    /// The first and last key, still escaped as XML.
    pub key_range: Option<(String, String)>,
    /// The continuation token for the next page.
    pub token: Option<String>,
}

impl Page {
    /// Parses a page and checks that its keys are in ascending order.
    ///
    /// # Errors
    ///
    /// Fails if the body is not a listing or the keys are out of order.
    pub fn parse(text: &[u8]) -> Result<Self, String> {
        let text = std::str::from_utf8(text).map_err(|_| "listing is not valid UTF-8")?;
        if !text.contains("<ListBucketResult") {
            return Err("response is not a ListBucketResult".into());
        }
        let mut keys = 0;
        let mut first = "";
        let mut last = "";
        for fragment in text.split("<Key>").skip(1) {
            let key = fragment.split('<').next().unwrap_or_default();
            if key <= last {
                return Err(format!("key {key} after {last}"));
            }
            if keys == 0 {
                first = key;
            }
            last = key;
            keys += 1;
        }
        let token = text.split("<NextContinuationToken>").nth(1);
        Ok(Self {
            keys,
            prefixes: text.matches("<CommonPrefixes>").count() as u64,
            key_range: (keys > 0).then(|| (first.to_owned(), last.to_owned())),
            token: token.and_then(|rest| rest.split('<').next()).map(unescape),
        })
    }
}

/// Returns the query for up to 1,000 keys that start with `prefix` and sort after `key`.
pub fn page_query(prefix: &str, key: &str) -> String {
    let prefix = encode(prefix);
    let key = encode(key);
    format!("list-type=2&max-keys={PAGE_KEYS}&prefix={prefix}&start-after={key}")
}

/// Parameters of the listing benchmark.
#[derive(Debug, Clone, clap::Args)]
pub struct ListArgs {
    /// Bucket; it must exist.
    #[arg(long, default_value = "bench")]
    pub bucket: String,
    /// List only keys with this prefix.
    #[arg(long, default_value = "")]
    pub prefix: String,
    /// Delimiter for grouping keys.
    #[arg(long, default_value = "")]
    pub delimiter: String,
    /// Request the first page this many times instead of listing all pages.
    #[arg(long)]
    pub repeat: Option<u64>,
}

/// Lists with one client and reports keys per second and page latency. A common prefix counts as a
/// key.
///
/// # Errors
///
/// Fails if a request fails, a page is malformed, or keys are out of order.
pub async fn run(server: &ServerArgs, args: &ListArgs) -> Result<Report> {
    let mut connection = server.connection(0, &Bodies::new());
    let path = format!("/{}", args.bucket);
    let mut token = None::<String>;
    let mut last = String::new();
    let mut stats = Stats::default();
    let started = Instant::now();
    let cpu = process_cpu();
    loop {
        let query = query(args, token.as_deref());
        let request = Request {
            query: &query,
            ..Request::new("GET", &path)
        };
        let sent_at = Instant::now();
        let response = connection
            .round_trip(&request, BodyHandling::Collect)
            .await?;
        if response.status != 200 {
            bail!(
                "status {}: {}",
                response.status,
                String::from_utf8_lossy(&response.body)
            );
        }
        let micros = sent_at.elapsed().as_micros();
        stats
            .latencies_us
            .push(u32::try_from(micros).unwrap_or(u32::MAX));
        stats.bytes += response.body.len() as u64;
        let page = Page::parse(&response.body).map_err(anyhow::Error::msg)?;
        stats.keys += page.keys + page.prefixes;
        if let Some(repeat) = args.repeat {
            if stats.latencies_us.len() as u64 >= repeat {
                break;
            }
            continue;
        }
        if let Some((first, end)) = page.key_range {
            if first <= last {
                bail!("page starts at {first} after {last}");
            }
            last = end;
        }
        if page.token.is_none() || page.token == token {
            break;
        }
        token = page.token;
    }
    let wall = started.elapsed();
    let cpu = process_cpu().saturating_sub(cpu);
    Ok(Report::new("list", 0, 1, wall, cpu, stats))
}

fn query(args: &ListArgs, token: Option<&str>) -> String {
    let mut query = String::new();
    if let Some(token) = token {
        query = format!("continuation-token={}&", encode(token));
    }
    if !args.delimiter.is_empty() {
        query += &format!("delimiter={}&", encode(&args.delimiter));
    }
    query + &format!("list-type=2&max-keys=1000&prefix={}", encode(&args.prefix))
}

/// Percent-encodes all but the unreserved characters, as SigV4 requires for queries.
pub(crate) fn encode(text: &str) -> String {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
        .remove(b'-')
        .remove(b'.')
        .remove(b'_')
        .remove(b'~');
    utf8_percent_encode(text, ESCAPED).collect()
}

/// Decodes the five named XML entities, and the numeric ones that servers use in tokens.
fn unescape(text: &str) -> String {
    let entities = [
        ("&#34;", "\""),
        ("&#39;", "'"),
        ("&quot;", "\""),
        ("&apos;", "'"),
        ("&lt;", "<"),
        ("&gt;", ">"),
        ("&amp;", "&"),
    ];
    entities
        .iter()
        .fold(text.to_owned(), |text, (from, to)| text.replace(from, to))
}

#[cfg(test)]
mod tests {
    use super::{Page, encode, unescape};

    #[test]
    fn rejects_unordered_keys_and_non_listings() {
        let page = b"<ListBucketResult><Key>b</Key><Key>a</Key></ListBucketResult>";
        assert!(Page::parse(page).is_err());
        assert!(Page::parse(b"<Error/>").is_err());
    }

    #[test]
    fn parses_counts_key_range_and_token() {
        let page = b"<ListBucketResult><NextContinuationToken>a&amp;b</NextContinuationToken>\
            <Contents><Key>a</Key></Contents><Contents><Key>b</Key></Contents>\
            <CommonPrefixes><Prefix>c/</Prefix></CommonPrefixes></ListBucketResult>";
        let page = Page::parse(page).unwrap();
        assert_eq!((page.keys, page.prefixes), (2, 1));
        assert_eq!(page.token.as_deref(), Some("a&b"));
        assert_eq!(page.key_range, Some(("a".into(), "b".into())));
    }

    #[test]
    fn encodes_and_unescapes_tokens() {
        assert_eq!(encode("a/b=+é"), "a%2Fb%3D%2B%C3%A9");
        assert_eq!(unescape("&lt;&amp;lt;"), "<&lt;");
    }
}
