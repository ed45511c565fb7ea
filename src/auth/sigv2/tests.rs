use http::{HeaderMap, HeaderName, HeaderValue, Method};

use super::*;
use crate::sigv4::Claim;

const PATH: &str = "/bucket/a%20b/%C3%BC%2B%25%26%3D~x";
const END: u64 = 1_797_522_600;

fn verify(
    method: &str,
    target: &str,
    headers: &[(&str, &str)],
    bucket: Option<&str>,
    secret: &str,
    secs: u64,
) -> Result<Verified, Error> {
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let mut map = HeaderMap::new();
    for (name, value) in headers {
        let name = HeaderName::from_bytes(name.as_bytes()).unwrap();
        map.append(name, HeaderValue::from_str(value).unwrap());
    }
    let view = RequestView {
        method: &Method::from_bytes(method.as_bytes()).unwrap(),
        path,
        query,
        headers: &map,
    };
    match Claim::read(&view)? {
        Claim::Version2(claim) => {
            let now = Timestamp::from_millis(secs * 1000);
            claim.verify(&view, bucket, &SecretKey::new(secret), now)
        }
        other => panic!("{other:?}"),
    }
}

/// A request to boto3's server, which it knows as `operator`.
fn boto(method: &str, target: &str, headers: &[(&str, &str)]) -> Result<(), Error> {
    verify(method, target, headers, None, "a-long-secret", END).map(|_| ())
}

fn link(query: &str, signature: &str) -> String {
    format!("{PATH}?{query}AWSAccessKeyId=operator&Signature={signature}&Expires={END}")
}

#[test]
fn the_example_of_aws_holds_where_the_host_names_the_bucket() {
    let target = "/photos/puppy.jpg?AWSAccessKeyId=AKIAIOSFODNN7EXAMPLE\
                  &Signature=NpgCjnDzrM%2BWFzoENXmpNDUsSn8%3D&Expires=1175139620";
    let secret = "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY";
    let at = |bucket, secs| verify("GET", target, &[], bucket, secret, secs).map(|_| ());
    assert_eq!(at(Some("johnsmith"), 1_175_139_620), Ok(()));
    assert_eq!(at(Some("johnsmith"), 1_175_139_621), Err(Error::Expired));
    assert_eq!(at(None, 1_175_139_620), Err(Error::SignatureMismatch));
}

#[test]
fn links_of_boto3_hold_for_what_they_were_made() {
    let get = link("", "nLG4vypD3cIhZfyYcXZWft57Mtg%3D");
    assert_eq!(boto("GET", &get, &[("range", "bytes=0-1")]), Ok(()));
    let odd = "versionId=abc&response-content-type=text%2Fplain%3B%20charset%3Dutf-8\
               &response-content-disposition=attachment%3B%20filename%3D%22a%20b.txt%22&";
    let odd = link(odd, "sgaWMel0ict%2BBY%2FBnRw0znR0EU8%3D");
    assert_eq!(boto("GET", &odd, &[]), Ok(()));
    let list = format!(
        "/bucket?list-type=2&prefix=x&encoding-type=url&AWSAccessKeyId=operator\
         &Signature=wP%2B6lGKWSut5o6LaBUKuzn5f1%2BU%3D&Expires={END}"
    );
    assert_eq!(boto("GET", &list, &[]), Ok(()));
    let typed = link(
        "content-type=text%2Fplain&x-amz-meta-who=me&",
        "WeKeGkHWNVJshFJ97n3lUjcLBWE%3D",
    );
    let headers = [("content-type", "text/plain"), ("x-amz-meta-who", " me ")];
    assert_eq!(boto("PUT", &typed, &headers), Ok(()));
    for (method, target, headers) in [
        ("PUT", &get, &[][..]),
        ("GET", &get.replace("~x", "~y"), &[]),
        ("GET", &get.replace(&END.to_string(), "1797522601"), &[]),
        ("GET", &get, &[("x-amz-meta-who", "me")]),
        ("GET", &get.replace('?', "?acl&"), &[]),
        ("GET", &odd.replace("versionId=abc", "versionId=abd"), &[]),
        ("PUT", &typed, &[headers[1]]),
    ] {
        let answer = boto(method, target, headers);
        assert_eq!(answer, Err(Error::SignatureMismatch), "{method} {target}");
    }
}

#[test]
fn the_token_of_a_session_is_signed_with_its_link() {
    let token = "x-amz-security-token=1.a%2Bb%2Fc&";
    let get = link(token, "FEB0x%2Bv%2FbkdxvZ9nnkElXvQ3XBs%3D");
    assert_eq!(boto("GET", &get, &[]), Ok(()));
    for other in [get.replace("1.a", "1.b"), get.replace(token, "")] {
        let answer = boto("GET", &other, &[]);
        assert_eq!(answer, Err(Error::SignatureMismatch), "{other}");
    }
}

#[test]
fn nothing_is_added_to_a_link() {
    let put = link("", "QLkf8TpJhKd%2FvLfat0dgBt%2FCEw8%3D");
    assert_eq!(boto("PUT", &put, &[]), Ok(()));
    for more in [
        "legal-hold",
        "X-Amz-Copy-Source=%2Fother%2Fkey",
        "X%2DAmz%2DSignature=0",
        "x-amz-meta-a=%0A",
        "response-content-type=a%26versionId%3D1",
    ] {
        let answer = boto("PUT", &format!("{put}&{more}"), &[]);
        assert!(matches!(answer, Err(Error::HeadersNotSigned(_))), "{more}");
    }
    for (more, error) in [
        ("X-Amz-Signature=0", Error::SeveralCredentials),
        ("x-amz-copy-source=%2Fother%2Fkey", Error::SignatureMismatch),
        (
            "x%2damz%2dcopy-source=%2Fother%2Fkey",
            Error::SignatureMismatch,
        ),
        (
            "Expires=9999999999",
            Error::QueryMalformed("a parameter came twice"),
        ),
    ] {
        assert_eq!(boto("PUT", &format!("{put}&{more}"), &[]), Err(error));
    }
    let twice = boto(
        "PUT",
        &put,
        &[("content-type", ""), ("content-type", "text/html")],
    );
    assert!(
        matches!(twice, Err(Error::HeadersNotSigned(_))),
        "{twice:?}"
    );
    let token = [("x-amz-security-token", "t")];
    assert_eq!(boto("PUT", &put, &token), Err(Error::SignatureMismatch));
    for missing in ["&Expires=1797522600", "AWSAccessKeyId=operator"] {
        let part = put.replace(missing, "AWSAccessKeyId=");
        let answer = boto("PUT", &part, &[]);
        assert!(
            matches!(answer, Err(Error::QueryMalformed(_))),
            "{answer:?}"
        );
    }
}

#[test]
fn the_header_in_the_example_of_aws_holds_for_a_quarter_of_an_hour() {
    let secret = "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY";
    let signed = (
        "authorization",
        "AWS AKIAIOSFODNN7EXAMPLE:bWq2s1WEIj+Ydj0vQ697zp+IXMU=",
    );
    let date = ("date", "Tue, 27 Mar 2007 19:36:42 +0000");
    let get = |query: &str, headers: &[(&str, &str)], later: u64| {
        let (target, now) = (format!("/photos/puppy.jpg{query}"), 1_175_024_202 + later);
        let verified = verify("GET", &target, headers, Some("johnsmith"), secret, now);
        verified.map(|verified| verified.is_version_2())
    };
    assert_eq!(get("", &[signed, date], 900), Ok(true));
    assert_eq!(get("", &[signed, date], 901), Err(Error::Skewed));
    assert_eq!(get("", &[signed], 0), Err(Error::MissingDate));
    let fresh = ("x-amz-date", "Tue, 27 Mar 2007 20:36:42 GMT");
    assert_eq!(
        get("", &[signed, date, fresh], 3600),
        Err(Error::SignatureMismatch)
    );
    let moved = get("?x%2Damz-date=then", &[signed, date], 0);
    assert_eq!(moved, Err(Error::HeadersNotSigned("x-amz-date".into())));
    for added in ["?acl", "?versionId=1"] {
        assert_eq!(
            get(added, &[signed, date], 0),
            Err(Error::SignatureMismatch),
            "{added}"
        );
    }
}
