use http::{HeaderMap, Method, StatusCode, Uri};
use types::BucketName;

use super::*;
use crate::Domains;

const INDEX: &str = "<IndexDocument><Suffix>index.html</Suffix></IndexDocument>";
const HOST: &str = "<HostName>b.org</HostName>";

fn tag(name: &str, content: &str) -> String {
    format!("<{name}>{content}</{name}>")
}

fn parse(content: &str) -> Result<Website, S3Error> {
    let website = parse_website(tag("WebsiteConfiguration", content).as_bytes())?;
    assert_eq!(
        parse_website(website_configuration(&website).as_bytes()).unwrap(),
        website
    );
    Ok(website)
}

fn with_rules(rules: &[(&str, &str)]) -> String {
    let rules = rules.iter().map(|(condition, redirect)| {
        tag(
            "RoutingRule",
            &[tag("Condition", condition), tag("Redirect", redirect)].concat(),
        )
    });
    format!("{INDEX}{}", tag("RoutingRules", &rules.collect::<String>()))
}

fn page(path: &str) -> PageRequest<'_> {
    PageRequest {
        protocol: "http",
        host: "a.org:81",
        path,
        query: None,
    }
}

#[test]
fn rejects_invalid_configurations() {
    use ErrorCode::{InvalidArgument, InvalidRequest, MalformedXML};
    let any = "<KeyPrefixEquals/>";
    let redirect = |content: &str| with_rules(&[(any, content)]);
    assert!(parse(&with_rules(&[(any, HOST); 50])).is_ok());
    for (content, code) in [
        (String::new(), InvalidArgument),
        (INDEX.replace("index.html", ""), InvalidArgument),
        (INDEX.replace("index.html", "a/b"), InvalidArgument),
        (tag("ErrorDocument", "<Key/>") + INDEX, InvalidArgument),
        (tag("RedirectAllRequestsTo", HOST) + INDEX, InvalidArgument),
        (tag("RedirectAllRequestsTo", ""), MalformedXML),
        (with_rules(&[]), MalformedXML),
        (with_rules(&[(any, HOST); 51]), InvalidRequest),
        (with_rules(&[("", HOST)]), InvalidRequest),
        (
            with_rules(&[(&tag("HttpErrorCodeReturnedEquals", "503"), HOST)]),
            InvalidRequest,
        ),
        (redirect(""), MalformedXML),
        (redirect(&tag("Protocol", "javascript")), InvalidRequest),
        (redirect(&tag("HostName", "a\nb")), InvalidRequest),
        (redirect(&tag("HostName", "https://a")), InvalidRequest),
        (redirect(&tag("HttpRedirectCode", "300")), InvalidRequest),
        (
            redirect("<ReplaceKeyWith/><ReplaceKeyPrefixWith/>"),
            InvalidRequest,
        ),
    ] {
        assert_eq!(parse(&content).unwrap_err().code, code, "{content}");
    }
}

#[test]
fn first_matching_rule_redirects() {
    let prefix = |text| tag("KeyPrefixEquals", text);
    let website = parse(&with_rules(&[
        (&prefix("old/x"), &tag("ReplaceKeyWith", "x.html")),
        (&prefix("old/"), "<ReplaceKeyPrefixWith/>"),
        (&prefix("tls"), &tag("Protocol", "https")),
        (
            &tag("HttpErrorCodeReturnedEquals", "404"),
            &(tag("ReplaceKeyPrefixWith", "#!/") + HOST),
        ),
    ]))
    .unwrap();
    for (path, error, expected) in [
        ("old/xy", None, Some("/x.html")),
        ("old/a b?", None, Some("/a%20b%3F")),
        ("old//evil.org", None, Some("/%2Fevil.org")),
        ("old/\\evil.org", None, Some("/%5Cevil.org")),
        ("tls/a", None, Some("https://a.org/tls/a")),
        ("a", None, None),
        ("a", Some(StatusCode::FORBIDDEN), None),
        ("a", Some(StatusCode::NOT_FOUND), Some("http://b.org/#!/a")),
    ] {
        let found = website.find_redirect(&page(path), error);
        assert_eq!(
            found.map(|found| found.location).as_deref(),
            expected,
            "{path}"
        );
    }
}

#[test]
fn folder_redirect_stays_on_the_host() {
    for (path, expected) in [
        ("a/b", "/a/b/"),
        ("/b.org", "/%2Fb.org/"),
        ("\\b.org", "/%5Cb.org/"),
        ("\t/b.org", "/%09/b.org/"),
    ] {
        assert_eq!(page(path).redirect_to_folder().location, expected);
    }
}

proptest::proptest! {
    #[test]
    fn every_path_reads_one_object_of_the_bucket(path in r"(/|\.\.|%2F|\?acl|[#+ \\é]){0,6}") {
        let bucket = BucketName::parse("site").unwrap();
        let key = parse(INDEX).unwrap().page_key(&page(&path)).unwrap();
        let uri: Uri = website_object_path(&bucket, &key).parse().unwrap();
        assert_eq!(uri.query(), None);
        let (headers, domains) = (HeaderMap::new(), Domains::default());
        let op = crate::parse(&Method::GET, uri.path(), "", &headers, &domains).unwrap().op;
        assert_eq!((op.name(), op.bucket(), op.key()), ("GetObject", Some(&bucket), Some(&key)));
    }
}

fn hosts() -> WebsiteHosts {
    let aliases = [
        ("www.org", "chosen"),
        ("10.0.0.1", "intranet"),
        ("bad.org", "minio"),
    ];
    WebsiteHosts {
        aliases: aliases
            .map(|(host, bucket)| (host.to_owned(), bucket.to_owned()))
            .into(),
        domains: vec!["web.org".into(), "eu.web.org".into()],
        reserved: vec!["console.web.org".into(), "node1.org".into()],
        s3_domains: vec!["s3.org".into()],
    }
}

#[test]
fn hosts_resolve_by_alias_then_domain_then_name() {
    for (host, bucket) in [
        ("WWW.org.:80", "chosen"),
        ("10.0.0.1", "intranet"),
        ("docs.web.org", "docs"),
        ("docs.eu.web.org", "docs"),
        ("myweb.org", "myweb.org"),
    ] {
        assert_eq!(hosts().resolve(host).unwrap().as_str(), bucket);
    }
}

#[test]
fn bucket_names_cannot_claim_the_hosts_of_the_deployment() {
    let refused = " docs docs. 10.0.0.2:80 [::1]:80 web.org eu.web.org Console.web.org. node1.org \
                   s3.org docs.s3.org minio.web.org bad.org abc/d.web.org abc?.web.org .web.org";
    for host in refused.split(' ') {
        assert_eq!(hosts().resolve(host), None, "{host}");
    }
}

#[test]
fn url_uses_a_host_that_resolves_to_the_bucket() {
    for (bucket, port, expected) in [
        ("chosen", 443, Some("https://www.org/")),
        ("own.org", 80, Some("http://own.org/")),
        ("www.org", 81, Some("http://www.org.web.org:81/")),
        ("minio", 81, None),
    ] {
        let endpoint = WebsiteEndpoint {
            hosts: hosts(),
            port,
            has_tls: false,
        };
        assert_eq!(
            endpoint.url(&BucketName::parse(bucket).unwrap()).as_deref(),
            expected
        );
    }
}
