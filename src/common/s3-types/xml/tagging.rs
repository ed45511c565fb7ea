//! Tag sets as documents (S3 API Reference, `PutObjectTagging`, `PutBucketTagging`).

use crate::error::S3Error;
use crate::tags::{TagSet, TagTarget};
use crate::xml::read::Element;
use crate::xml::write::Document;

/// Maximum body size, enough for 50 maximum-length tags with every character escaped.
pub(super) const BODY_MAX: usize = 256 << 10;

/// Serializes the `GetObjectTagging` and `GetBucketTagging` response.
pub fn tagging(tags: &TagSet) -> String {
    let mut document = Document::new("Tagging");
    document.element("TagSet", |xml| {
        for (key, value) in tags.pairs() {
            xml.element("Tag", |xml| {
                xml.text("Key", key);
                xml.text("Value", value);
            });
        }
    });
    document.finish()
}

/// Parses the body of `PutObjectTagging` or `PutBucketTagging`.
///
/// # Errors
///
/// `MalformedXML`, or the errors of [`TagSet::new`].
pub fn parse_tagging(body: &[u8], target: TagTarget) -> Result<TagSet, S3Error> {
    let root = Element::parse(body, "Tagging", BODY_MAX)?;
    root.allow_only(&["TagSet"])?;
    // MinIO's Python SDK omits an empty `TagSet`.
    let set = root.child("TagSet")?;
    set.map_or_else(|| Ok(TagSet::default()), |set| parse_tag_set(set, target))
}

/// Parses the `Tag` children of an element.
pub(super) fn parse_tag_set(set: &Element, target: TagTarget) -> Result<TagSet, S3Error> {
    set.allow_only(&["Tag"])?;
    let mut pairs = Vec::new();
    for tag in &set.children {
        tag.allow_only(&["Key", "Value"])?;
        let key = tag.required_child("Key")?.raw_text()?.to_owned();
        pairs.push((key, tag.required_child("Value")?.raw_text()?.to_owned()));
    }
    TagSet::new(pairs, target)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::ErrorCode;

    fn code(inner: &str) -> Result<usize, ErrorCode> {
        let body = format!("<Tagging><TagSet>{inner}</TagSet></Tagging>");
        parse_tagging(body.as_bytes(), TagTarget::Object)
            .map(|tags| tags.len())
            .map_err(|error| error.code)
    }

    #[test]
    fn rejects_invalid_tags() {
        assert_eq!(
            code("<Tag><Key>a</Key></Tag>"),
            Err(ErrorCode::MalformedXML)
        );
        assert_eq!(code("<X/>"), Err(ErrorCode::MalformedXML));
        let twice = "<Tag><Key>a</Key><Value/></Tag>".repeat(2);
        assert_eq!(code(&twice), Err(ErrorCode::InvalidTag));
        let many: String = (0..11)
            .map(|n| format!("<Tag><Key>{n}</Key><Value/></Tag>"))
            .collect();
        assert_eq!(code(&many), Err(ErrorCode::BadRequest));
        let setless = parse_tagging(b"<Tagging><Tag/></Tagging>", TagTarget::Object);
        assert_eq!(
            setless.map_err(|error| error.code),
            Err(ErrorCode::MalformedXML)
        );
    }

    #[test]
    fn tags_round_trip() {
        let pairs = vec![
            ("a<".to_owned(), " &".to_owned()),
            ("b".to_owned(), String::new()),
        ];
        let tags = TagSet::new(pairs, TagTarget::Bucket).unwrap();
        let text = tagging(&tags);
        assert_eq!(parse_tagging(text.as_bytes(), TagTarget::Bucket), Ok(tags));
        assert_eq!(code(""), Ok(0));
    }
}
