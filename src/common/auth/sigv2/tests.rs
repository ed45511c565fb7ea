use http::{HeaderMap, HeaderName, HeaderValue, Method};

use super::*;
use crate::sigv4::SignatureClaim;

const PATH: &str = "/bucket/a%20b/%C3%BC%2B%25%26%3D~x";
const END: u64 = 1_797_522_600;

fn verify(
    method: &str,
    target: &str,
    headers: &[(&str, &str)],
    bucket: Option<&str>,
    secret: &str,
    secs: u64,
) -> Result<VerifiedSignature, Error> {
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
    match SignatureClaim::parse(&view)? {
        SignatureClaim::V2(claim) => {
            let now = Timestamp::from_millis(secs * 1000);
            claim.verify(&view, bucket, &SecretKey::new(secret), now)
        }
        other => panic!("{other:?}"),
    }
}

/// Verifies a request with the credential that the boto3 test vectors use.
fn verify_boto(method: &str, target: &str, headers: &[(&str, &str)]) -> Result<(), Error> {
    verify(method, target, headers, None, "a-long-secret", END).map(|_| ())
}

fn presigned_url(query: &str, signature: &str) -> String {
    format!("{PATH}?{query}AWSAccessKeyId=operator&Signature={signature}&Expires={END}")
}

#[test]
fn aws_presigned_example_verifies_with_virtual_host() {
    let target = "/photos/puppy.jpg?AWSAccessKeyId=AKIAIOSFODNN7EXAMPLE\
                  &Signature=NpgCjnDzrM%2BWFzoENXmpNDUsSn8%3D&Expires=1175139620";
    let secret = "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY";
    let at = |bucket, secs| verify("GET", target, &[], bucket, secret, secs).map(|_| ());
    assert_eq!(at(Some("johnsmith"), 1_175_139_620), Ok(()));
    assert_eq!(at(Some("johnsmith"), 1_175_139_621), Err(Error::Expired));
    assert_eq!(at(None, 1_175_139_620), Err(Error::SignatureMismatch));
}

#[test]
fn boto3_urls_verify_only_unmodified() {
    let get = presigned_url("", "nLG4vypD3cIhZfyYcXZWft57Mtg%3D");
    assert_eq!(verify_boto("GET", &get, &[("range", "bytes=0-1")]), Ok(()));
    let with_overrides = "versionId=abc&response-content-type=text%2Fplain%3B%20charset%3Dutf-8\
               &response-content-disposition=attachment%3B%20filename%3D%22a%20b.txt%22&";
    let with_overrides = presigned_url(with_overrides, "sgaWMel0ict%2BBY%2FBnRw0znR0EU8%3D");
    assert_eq!(verify_boto("GET", &with_overrides, &[]), Ok(()));
    let list = format!(
        "/bucket?list-type=2&prefix=x&encoding-type=url&AWSAccessKeyId=operator\
         &Signature=wP%2B6lGKWSut5o6LaBUKuzn5f1%2BU%3D&Expires={END}"
    );
    assert_eq!(verify_boto("GET", &list, &[]), Ok(()));
    let typed = presigned_url(
        "content-type=text%2Fplain&x-amz-meta-who=me&",
        "WeKeGkHWNVJshFJ97n3lUjcLBWE%3D",
    );
    let headers = [("content-type", "text/plain"), ("x-amz-meta-who", " me ")];
    assert_eq!(verify_boto("PUT", &typed, &headers), Ok(()));
    assert_eq!(verify_boto("PUT", &typed, &[]), Ok(()));
    for (method, target, headers) in [
        ("PUT", &get, &[][..]),
        ("GET", &get.replace("~x", "~y"), &[]),
        ("GET", &get.replace(&END.to_string(), "1797522601"), &[]),
        ("GET", &get, &[("x-amz-meta-who", "me")]),
        ("GET", &get.replace('?', "?acl&"), &[]),
        (
            "GET",
            &with_overrides.replace("versionId=abc", "versionId=abd"),
            &[],
        ),
        ("PUT", &typed, &[("content-type", "text/html"), headers[1]]),
        ("PUT", &typed.replace("plain", "html"), &[headers[1]]),
        (
            "PUT",
            &typed.replace("content-type=text%2Fplain&", ""),
            &[headers[1]],
        ),
    ] {
        let result = verify_boto(method, target, headers);
        assert_eq!(result, Err(Error::SignatureMismatch), "{method} {target}");
    }
}

#[test]
fn presigned_url_signs_session_token() {
    let token = "x-amz-security-token=1.a%2Bb%2Fc&";
    let get = presigned_url(token, "FEB0x%2Bv%2FbkdxvZ9nnkElXvQ3XBs%3D");
    assert_eq!(verify_boto("GET", &get, &[]), Ok(()));
    for other in [get.replace("1.a", "1.b"), get.replace(token, "")] {
        let result = verify_boto("GET", &other, &[]);
        assert_eq!(result, Err(Error::SignatureMismatch), "{other}");
    }
}

#[test]
fn rejects_additions_to_presigned_url() {
    let put = presigned_url("", "QLkf8TpJhKd%2FvLfat0dgBt%2FCEw8%3D");
    assert_eq!(verify_boto("PUT", &put, &[]), Ok(()));
    for extra in [
        "renameObject",
        "X-Amz-Copy-Source=%2Fother%2Fkey",
        "X%2DAmz%2DSignature=0",
        "x-amz-meta-a=%0A",
        "response-content-type=a%26versionId%3D1",
    ] {
        let result = verify_boto("PUT", &format!("{put}&{extra}"), &[]);
        assert!(matches!(result, Err(Error::HeadersNotSigned(_))), "{extra}");
    }
    for (extra, error) in [
        ("X-Amz-Signature=0", Error::MultipleCredentials),
        ("x-amz-copy-source=%2Fother%2Fkey", Error::SignatureMismatch),
        ("content-type=text%2Fhtml", Error::SignatureMismatch),
        ("legal-hold", Error::SignatureMismatch),
        (
            "x%2damz%2dcopy-source=%2Fother%2Fkey",
            Error::SignatureMismatch,
        ),
        (
            "Expires=9999999999",
            Error::QueryMalformed("duplicate parameter"),
        ),
    ] {
        assert_eq!(
            verify_boto("PUT", &format!("{put}&{extra}"), &[]),
            Err(error)
        );
    }
    let twice = verify_boto(
        "PUT",
        &put,
        &[("content-type", ""), ("content-type", "text/html")],
    );
    assert!(
        matches!(twice, Err(Error::HeadersNotSigned(_))),
        "{twice:?}"
    );
    let token = [("x-amz-security-token", "t")];
    assert_eq!(
        verify_boto("PUT", &put, &token),
        Err(Error::SignatureMismatch)
    );
    for missing in ["&Expires=1797522600", "AWSAccessKeyId=operator"] {
        let part = put.replace(missing, "AWSAccessKeyId=");
        let result = verify_boto("PUT", &part, &[]);
        assert!(
            matches!(result, Err(Error::QueryMalformed(_))),
            "{result:?}"
        );
    }
}

#[test]
fn aws_header_example_verifies_within_clock_skew() {
    let secret = "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY";
    let signed = (
        "authorization",
        "AWS AKIAIOSFODNN7EXAMPLE:bWq2s1WEIj+Ydj0vQ697zp+IXMU=",
    );
    let date = ("date", "Tue, 27 Mar 2007 19:36:42 +0000");
    let get = |query: &str, headers: &[(&str, &str)], later: u64| {
        let target = format!("/photos/puppy.jpg{query}");
        let now = 1_175_024_202 + later;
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
