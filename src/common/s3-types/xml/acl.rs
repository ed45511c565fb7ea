//! ACL documents. The supported ACLs are `private` and `public-read`.

use crate::error::{ErrorCode, S3Error};
use crate::parse::Feature;
use crate::xml::Owner;
use crate::xml::read::Element;
use crate::xml::write::Document;

/// Maximum body size, enough for the 100 grants that an ACL can have.
const BODY_MAX: usize = 64 << 10;
const USER_TYPE: &str =
    r#"xmlns:xsi="http://www.w3.org/2001/XMLSchema-instance" xsi:type="CanonicalUser""#;
const GROUP_TYPE: &str =
    r#"xmlns:xsi="http://www.w3.org/2001/XMLSchema-instance" xsi:type="Group""#;
/// The group of all callers, including anonymous ones.
pub(crate) const ALL_USERS: &str = "http://acs.amazonaws.com/groups/global/AllUsers";

/// Serializes the ACL `public-read` or `private`, as `GetBucketAcl` and `GetObjectAcl` return it.
pub fn access_control_policy(is_public: bool) -> String {
    let owner = Owner::of_deployment();
    let mut document = Document::new("AccessControlPolicy");
    owner.write(&mut document, "Owner");
    document.element("AccessControlList", |xml| {
        xml.element("Grant", |xml| {
            xml.element_with_attributes("Grantee", USER_TYPE, |xml| owner.write_fields(xml));
            xml.text("Permission", "FULL_CONTROL");
        });
        if is_public {
            xml.element("Grant", |xml| {
                xml.element_with_attributes("Grantee", GROUP_TYPE, |xml| {
                    xml.text("URI", ALL_USERS)
                });
                xml.text("Permission", "READ");
            });
        }
    });
    document.finish()
}

/// Parses an ACL document, and returns whether it is `public-read` rather than `private`.
///
/// # Errors
///
/// `MalformedACLError` for invalid XML, or `NotImplemented` for any other ACL.
pub fn parse_acl(body: &[u8]) -> Result<bool, S3Error> {
    parse_grants(body).map_err(|error| match error.code {
        ErrorCode::MalformedXML => ErrorCode::MalformedACLError.into(),
        _ => error,
    })
}

fn parse_grants(body: &[u8]) -> Result<bool, S3Error> {
    let root = Element::parse(body, "AccessControlPolicy", BODY_MAX)?;
    let grants = &root.required_child("AccessControlList")?.children;
    if grants.is_empty() || root.child("Owner")?.is_some_and(names_other_user) {
        return Err(Feature::Acl.into_error());
    }
    let mut is_public = false;
    for grant in grants {
        let permission = grant.required_child("Permission")?.trimmed_text()?;
        let grantee = grant.required_child("Grantee")?;
        let group = grantee
            .child("URI")?
            .map(Element::trimmed_text)
            .transpose()?;
        match (permission, group.unwrap_or_default()) {
            _ if names_other_user(grantee) => return Err(Feature::Acl.into_error()),
            ("READ", ALL_USERS) => is_public = true,
            ("FULL_CONTROL", "") if grantee.child("ID")?.is_some() => {}
            _ => return Err(Feature::Acl.into_error()),
        }
    }
    Ok(is_public)
}

/// Returns whether an element has an `ID` other than the owner's. MinIO's ACLs have empty IDs.
fn names_other_user(element: &Element) -> bool {
    let mut ids = element.children.iter().filter(|child| child.name == "ID");
    ids.any(|id| !matches!(id.trimmed_text(), Ok("" | Owner::ID)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_only_private_and_public_read() {
        let parse = |text: &str| parse_acl(text.as_bytes()).map_err(|error| error.code);
        assert_eq!(parse(&access_control_policy(false)), Ok(false));
        let public = access_control_policy(true);
        assert!(public.contains(r#"xsi:type="Group"><URI>"#));
        assert_eq!(parse(&public), Ok(true));
        for (from, to) in [
            ("FULL_CONTROL", "READ"),
            ("READ", "FULL_CONTROL"),
            ("READ", "WRITE"),
            ("AllUsers", "AuthenticatedUsers"),
            (Owner::ID, "other"),
        ] {
            let other = public.replace(from, to);
            assert_eq!(parse(&other), Err(ErrorCode::NotImplemented), "{other}");
        }
        assert_eq!(parse("<X/>"), Err(ErrorCode::MalformedACLError));
    }
}
