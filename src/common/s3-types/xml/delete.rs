//! Deleting many objects at once (S3 API Reference, `DeleteObjects`).

use types::{ObjectKey, VersionId};

use crate::condition::{EtagMatch, WriteConditions, parse_size_condition, parse_time_condition};
use crate::error::{ErrorCode, S3Error};
use crate::query::parse_version;
use crate::target::object_key;
use crate::xml::read::Element;
use crate::xml::write::{Document, truncate_echo};

/// Maximum number of objects in a request.
const OBJECTS_MAX: usize = 1000;
/// Maximum body size, enough for 1,000 maximum-length keys with every other byte escaped.
const BODY_MAX: usize = 8 << 20;
/// The longest version ID that a response repeats. Valid ones are shorter.
const VERSION_ECHO_MAX: usize = 64;

/// The body of `DeleteObjects`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Delete {
    /// 1 to 1,000 entries, in the order of the client.
    pub entries: Vec<DeleteEntry>,
    /// Whether the response lists only failures.
    pub quiet: bool,
}

/// One entry of the request. An invalid entry fails without affecting the others.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeleteEntry {
    /// The key as it was sent, for the response. Truncated if it is too long to be valid.
    pub key: String,
    /// The version as it was sent, for the response. Truncated likewise.
    pub version: Option<String>,
    /// The object to delete, or the entry's validation error.
    pub object: Result<ObjectToDelete, S3Error>,
}

/// A validated entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ObjectToDelete {
    /// The key.
    pub key: ObjectKey,
    /// The version to delete; `None` for the current one.
    pub version: Option<VersionId>,
    /// The ETag, size and modification time that the version must have.
    pub conditions: WriteConditions,
}

/// Parses the body of `DeleteObjects`.
///
/// # Errors
///
/// `MalformedXML` if it violates the schema or does not have 1 to 1,000 entries.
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
    let size = text("Size")?;
    let time = text("LastModifiedTime")?;
    let object = object_key(key).and_then(|key| {
        Ok(ObjectToDelete {
            key,
            version: version.map(parse_version).transpose()?,
            conditions: WriteConditions {
                if_match: etag
                    .map(|etag| EtagMatch::parse("ETag", etag))
                    .transpose()?,
                if_size: size
                    .map(|size| parse_size_condition("Size", size))
                    .transpose()?,
                if_last_modified: time
                    .map(|time| parse_time_condition("LastModifiedTime", time))
                    .transpose()?,
                ..WriteConditions::default()
            },
        })
    });
    Ok(DeleteEntry {
        key: truncate_echo(key, ObjectKey::LEN_MAX).into_owned(),
        version: version.map(|version| truncate_echo(version, VERSION_ECHO_MAX).into_owned()),
        object,
    })
}

/// The outcome of one entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeleteOutcome<'a> {
    /// The entry's key.
    pub key: &'a str,
    /// The entry's version, as it was sent.
    pub version: Option<&'a str>,
    /// The effect of the deletion, or its error.
    pub result: Result<Deleted, S3Error>,
}

/// The effect of a successful deletion.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Deleted {
    /// The version was removed, or did not exist.
    Removed,
    /// A delete marker with this ID was created.
    MarkerCreated(VersionId),
    /// The delete marker with this ID was removed.
    MarkerRemoved(VersionId),
}

/// Serializes the `DeleteObjects` response. Omits successes if `quiet` is set.
pub fn delete_result(outcomes: &[DeleteOutcome<'_>], quiet: bool) -> String {
    let mut document = Document::new("DeleteResult");
    document.reserve(outcomes.len() * 160);
    for outcome in outcomes {
        match &outcome.result {
            Ok(_) if quiet => {}
            Ok(deleted) => document.element("Deleted", |xml| {
                xml.text("Key", outcome.key);
                xml.optional("VersionId", outcome.version);
                if let Deleted::MarkerCreated(id) | Deleted::MarkerRemoved(id) = deleted {
                    xml.unescaped_text("DeleteMarker", true);
                    xml.unescaped_text("DeleteMarkerVersionId", id);
                }
            }),
            Err(error) => document.element("Error", |xml| {
                xml.text("Key", outcome.key);
                xml.optional("VersionId", outcome.version);
                xml.text("Code", error.code.as_str());
                xml.text("Message", &error.message);
            }),
        }
    }
    document.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(inner: &str) -> Result<Delete, ErrorCode> {
        parse_delete(format!("<Delete>{inner}</Delete>").as_bytes()).map_err(|error| error.code)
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
             <Object><Key>b</Key><Size>-1</Size></Object>\
             <Object><Key>../ c</Key><VersionId>null</VersionId><ETag>\"aa\"</ETag></Object>"
        ))
        .unwrap();
        assert!(delete.quiet);
        let codes: Vec<Option<ErrorCode>> = delete
            .entries
            .iter()
            .map(|entry| entry.object.as_ref().err().map(|error| error.code))
            .collect();
        let expected = [
            Some(ErrorCode::KeyTooLongError),
            Some(ErrorCode::InvalidArgument),
            Some(ErrorCode::InvalidArgument),
            None,
        ];
        assert_eq!(codes, expected);
        let last = delete.entries.last().unwrap().object.clone().unwrap();
        assert_eq!(
            (last.key.as_str(), last.version),
            ("../ c", Some(VersionId::Null))
        );
        assert!(last.conditions.if_match.unwrap().matches("aa"));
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
