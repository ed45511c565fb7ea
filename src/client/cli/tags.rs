//! Tags of buckets and objects.

use http::{HeaderValue, Method};
use s3_client::{ApiRequest, S3Client};
use s3_types::{TagSet, TagTarget, parse_tagging};

use crate::error::Error;
use crate::location::RemotePath;

/// Builds a `?tagging` request for a bucket or object.
pub(crate) fn request(method: Method, target: &RemotePath, version: Option<&str>) -> ApiRequest {
    let request = ApiRequest::new(method, &target.bucket, &target.key).query("tagging", "");
    match version {
        Some(version) => request.query("versionId", version),
        None => request,
    }
}

/// Fetches the tags of a bucket or object. S3 returns an error for a bucket without tags.
pub(crate) async fn read(
    client: &S3Client,
    target: &RemotePath,
    version: Option<&str>,
) -> Result<TagSet, Error> {
    let response = client.send(&request(Method::GET, target, version)).await?;
    parse_tagging(&response.body, resource_kind(target))
        .map_err(|_| Error::InvalidResponse(target.to_string()))
}

/// Returns whether `target` is a bucket or an object.
pub(crate) fn resource_kind(target: &RemotePath) -> TagTarget {
    if target.key.is_empty() {
        TagTarget::Bucket
    } else {
        TagTarget::Object
    }
}

/// Parses `name=value&name=value` from the command line, without percent-decoding.
pub(crate) fn parse(text: &str, target: TagTarget) -> Result<TagSet, Error> {
    let pairs = text.split('&').filter(|pair| !pair.is_empty());
    let pairs = pairs.map(|pair| pair.split_once('=').unwrap_or((pair, "")));
    let pairs = pairs.map(|(name, value)| (name.to_owned(), value.to_owned()));
    TagSet::new(pairs.collect(), target)
        .map_err(|error| Error::Usage(format!("`{text}`: {}", error.message)))
}

/// Encodes tags as an `x-amz-tagging` header value.
pub(crate) fn header(tags: &TagSet) -> Result<HeaderValue, Error> {
    let pairs = tags.pairs().iter().map(|(name, value)| (name, value));
    Ok(s3_client::tagging_header(pairs)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tags_are_parsed_literally_and_sent_encoded() {
        assert!(parse("a=1&a=2", TagTarget::Object).is_err());
        let tags = parse("a=b c&d=1+1=2&e", TagTarget::Object).unwrap();
        assert_eq!(header(&tags).unwrap(), "a=b%20c&d=1%2B1%3D2&e=");
    }
}
