//! Deleting many objects at once (S3 API Reference, `DeleteObjects`).

use types::{ObjectKey, VersionId};

use crate::condition::EtagMatch;
use crate::error::{ErrorCode, S3Error};
use crate::query::parse_version;
use crate::target::object_key;
use crate::xml::read::Element;
use crate::xml::write::{Document, truncate_echo};

/// The most objects of one request.
const OBJECTS_MAX: usize = 1000;
/// A thousand of the longest keys, every other byte escaped, fit.
const BODY_MAX: usize = 8 << 20;
/// The longest version ID that a response repeats. Valid ones are shorter.
const VERSION_ECHO_MAX: usize = 64;

/// The body of `DeleteObjects`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Delete {
    /// 1 to 1,000 entries, in the order of the client.
    pub entries: Vec<DeleteEntry>,
    /// Only failures are to be answered.
    pub quiet: bool,
}

/// One entry. What is wrong with it is answered for it alone.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeleteEntry {
    /// The key as it was sent, for the response. Truncated if it is too long to be valid.
    pub key: String,
    /// The version as it was sent, for the response. Truncated likewise.
    pub version: Option<String>,
    /// What to delete, or why not.
    pub object: Result<ObjectToDelete, S3Error>,
}

/// What one entry asks for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ObjectToDelete {
    /// The key.
    pub key: ObjectKey,
    /// Exactly this version, or the current one.
    pub version: Option<VersionId>,
    /// The current version must have this tag.
    pub if_match: Option<EtagMatch>,
}

/// Reads the body. A shape that S3 does not know refuses it whole.
pub fn parse_delete(body: &[u8]) -> Result<Delete, S3Error> {
    let root = Element::parse(body, "Delete", BODY_MAX)?;
    root.allow_only(&["Object", "Quiet"])?;
    let quiet = match root
        .child("Quiet")?
        .map(Element::trimmed_text)
        .transpose()?
    {
        None => false,
        Some(text) if text.eq_ignore_ascii_case("true") => true,
        Some(text) if text.eq_ignore_ascii_case("false") => false,
        Some(_) => return Err(ErrorCode::MalformedXML.into()),
    };
    let mut entries = Vec::new();
    for object in root.children.iter().filter(|child| child.name == "Object") {
        entries.push(parse_entry(object)?);
    }
    if entries.is_empty() || entries.len() > OBJECTS_MAX {
        return Err(ErrorCode::MalformedXML.into());
    }
    Ok(Delete { entries, quiet })
}

fn parse_entry(element: &Element) -> Result<DeleteEntry, S3Error> {
    element.allow_only(&["Key", "VersionId", "ETag", "LastModifiedTime", "Size"])?;
    let text = |name| element.child(name)?.map(Element::trimmed_text).transpose();
    let key = element.required_child("Key")?.raw_text()?;
    let version = text("VersionId")?.filter(|version| !version.is_empty());
    let etag = text("ETag")?;
    // Conditions of directory buckets: ignoring one would delete what must stay.
    let unsupported = text("LastModifiedTime")?.is_some() || text("Size")?.is_some();
    let object = if unsupported {
        let feature = "A condition on time or size of a deletion";
        Err(S3Error::not_implemented(feature))
    } else {
        object_key(key).and_then(|key| {
            Ok(ObjectToDelete {
                key,
                version: version.map(parse_version).transpose()?,
                if_match: etag
                    .map(|etag| EtagMatch::parse("ETag", etag))
                    .transpose()?,
            })
        })
    };
    Ok(DeleteEntry {
        key: truncate_echo(key, ObjectKey::LEN_MAX).into_owned(),
        version: version.map(|version| truncate_echo(version, VERSION_ECHO_MAX).into_owned()),
        object,
    })
}

/// What became of one entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeleteOutcome<'a> {
    /// The entry's key.
    pub key: &'a str,
    /// The entry's version, as it was sent.
    pub version: Option<&'a str>,
    /// What was done, or why not.
    pub result: Result<Deleted, S3Error>,
}

/// What a deletion did.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Deleted {
    /// The version is gone, or there was none.
    Removed,
    /// A delete marker was made, with this id.
    MarkerCreated(VersionId),
    /// The version that is gone was a delete marker, with this id.
    MarkerRemoved(VersionId),
}

/// The answer. Successes are left out for a quiet request.
pub fn delete_result(outcomes: &[DeleteOutcome<'_>], quiet: bool) -> String {
    let mut document = Document::new("DeleteResult");
    document.reserve(outcomes.len() * 160);
    for outcome in outcomes {
        match &outcome.result {
            Ok(_) if quiet => {}
            Ok(deleted) => document.element("Deleted", |d| {
                d.text("Key", outcome.key);
                d.optional("VersionId", outcome.version);
                if let Deleted::MarkerCreated(id) | Deleted::MarkerRemoved(id) = deleted {
                    d.unescaped("DeleteMarker", true);
                    d.unescaped("DeleteMarkerVersionId", id);
                }
            }),
            Err(error) => document.element("Error", |d| {
                d.text("Key", outcome.key);
                d.optional("VersionId", outcome.version);
                d.text("Code", error.code.as_str());
                d.text("Message", &error.message);
            }),
        }
    }
    document.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(inner: &str) -> Result<Delete, ErrorCode> {
        parse_delete(format!("<Delete>{inner}</Delete>").as_bytes()).map_err(|e| e.code)
    }

    #[test]
    fn rejects_schema_violations() {
        let many = "<Object><Key>k</Key></Object>".repeat(1001);
        for inner in [
            "",
            "<Object/>",
            "<Object><Key>k</Key><X/></Object>",
            "<Object><Key>k</Key><Key>l</Key></Object>",
            "<Object><Key>k</Key></Object><Quiet>maybe</Quiet>",
            "<Key>k</Key>",
            &many,
        ] {
            assert_eq!(parse(inner), Err(ErrorCode::MalformedXML), "{inner:.60}");
        }
    }

    #[test]
    fn invalid_entry_does_not_affect_others() {
        let long = "k".repeat(1025);
        let delete = parse(&format!(
            "<Quiet>true</Quiet><Object><Key>{long}</Key></Object>\
             <Object><Key>a</Key><VersionId>x</VersionId></Object>\
             <Object><Key>b</Key><Size>1</Size></Object>\
             <Object><Key>../ c</Key><VersionId>null</VersionId><ETag>\"aa\"</ETag></Object>"
        ))
        .unwrap();
        assert!(delete.quiet);
        let codes: Vec<Option<ErrorCode>> = delete
            .entries
            .iter()
            .map(|entry| entry.object.as_ref().err().map(|e| e.code))
            .collect();
        let expected = [
            Some(ErrorCode::KeyTooLongError),
            Some(ErrorCode::InvalidArgument),
            Some(ErrorCode::NotImplemented),
            None,
        ];
        assert_eq!(codes, expected);
        let last = delete.entries.last().unwrap().object.clone().unwrap();
        assert_eq!(
            (last.key.as_str(), last.version),
            ("../ c", Some(VersionId::Null))
        );
        assert!(last.if_match.unwrap().matches("aa"));
    }

    #[test]
    fn overlong_keys_and_versions_are_truncated_for_the_response() {
        let long = "k".repeat(100_000);
        let object = format!("<Object><Key>{long}</Key><VersionId>{long}</VersionId></Object>");
        let entry = parse(&object).unwrap().entries.remove(0);
        assert_eq!(entry.key, "k".repeat(1024) + "...");
        assert_eq!(entry.version, Some("k".repeat(64) + "..."));
    }

    #[test]
    fn delete_result_matches_aws() {
        let outcome = |key, version, result| DeleteOutcome {
            key,
            version,
            result,
        };
        let outcomes = [
            outcome("a", None, Ok(Deleted::Removed)),
            outcome("b", None, Ok(Deleted::MarkerCreated(VersionId::Null))),
            outcome(
                "c",
                Some("null"),
                Ok(Deleted::MarkerRemoved(VersionId::Null)),
            ),
            outcome("d<", None, Err(ErrorCode::AccessDenied.into())),
        ];
        let failure = "<Error><Key>d&lt;</Key><Code>AccessDenied</Code>\
            <Message>Access Denied</Message></Error></DeleteResult>";
        let marker = "<DeleteMarker>true</DeleteMarker>\
            <DeleteMarkerVersionId>null</DeleteMarkerVersionId></Deleted>";
        let expected = format!(
            "<Deleted><Key>a</Key></Deleted><Deleted><Key>b</Key>{marker}\
             <Deleted><Key>c</Key><VersionId>null</VersionId>{marker}{failure}"
        );
        let text = delete_result(&outcomes, false);
        assert!(text.ends_with(&expected), "{text}");
        let quiet = delete_result(&outcomes, true);
        assert!(
            quiet.ends_with(&format!("doc/2006-03-01/\">{failure}")),
            "{quiet}"
        );
    }
}
