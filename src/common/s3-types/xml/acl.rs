//! ACL documents. The only supported ACL is full control for the owner.

use crate::error::{ErrorCode, S3Error};
use crate::xml::Owner;
use crate::xml::read::Element;
use crate::xml::write::Document;

/// Maximum body size, enough for the 100 grants that an ACL can have.
const BODY_MAX: usize = 64 << 10;

/// Serializes the `GetBucketAcl` and `GetObjectAcl` response.
pub fn access_control_policy(owner: &Owner) -> String {
    let mut document = Document::new("AccessControlPolicy");
    owner.write(&mut document, "Owner");
    document.element("AccessControlList", |xml| {
        xml.element("Grant", |xml| {
            let attributes = "xmlns:xsi=\"http://www.w3.org/2001/XMLSchema-instance\" \
                              xsi:type=\"CanonicalUser\"";
            xml.element_with_attributes("Grantee", attributes, |xml| owner.write_fields(xml));
            xml.text("Permission", "FULL_CONTROL");
        });
    });
    document.finish()
}

/// Validates the body of `PutBucketAcl` or `PutObjectAcl`. It is empty if the ACL is in a header.
///
/// # Errors
///
/// `MalformedACLError` for invalid XML, or `NotImplemented` for any ACL but full control for
/// `owner`.
pub fn parse_acl(body: &[u8], owner: &Owner) -> Result<(), S3Error> {
    if body.trim_ascii().is_empty() {
        return Ok(());
    }
    let malformed = |error: S3Error| match error.code {
        ErrorCode::MalformedXML => S3Error::from(ErrorCode::MalformedACLError),
        _ => error,
    };
    let root = Element::parse(body, "AccessControlPolicy", BODY_MAX).map_err(malformed)?;
    let list = root
        .required_child("AccessControlList")
        .map_err(malformed)?;
    let private = match list.children.as_slice() {
        [grant] => {
            let permission = grant.required_child("Permission").map_err(malformed)?;
            let grantee = grant.required_child("Grantee").map_err(malformed)?;
            permission.trimmed_text()? == "FULL_CONTROL"
                && grantee.child("ID")?.is_some()
                && !names_other_user(grantee, owner)
        }
        _ => false,
    };
    let new_owner = root.child("Owner").map_err(malformed)?;
    if private && !new_owner.is_some_and(|element| names_other_user(element, owner)) {
        Ok(())
    } else {
        Err(S3Error::not_implemented("An ACL other than private"))
    }
}

/// Returns whether an element has an `ID` other than the owner's. MinIO's ACLs have empty IDs.
fn names_other_user(element: &Element, owner: &Owner) -> bool {
    let mut ids = element.children.iter().filter(|child| child.name == "ID");
    ids.any(|id| {
        !id.trimmed_text()
            .is_ok_and(|id| id.is_empty() || id == owner.id)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_only_owner_full_control() {
        let owner = Owner {
            id: "1".to_owned(),
            display_name: "root".to_owned(),
        };
        let text = access_control_policy(&owner);
        assert!(text.contains(
            "<Grant><Grantee xmlns:xsi=\"http://www.w3.org/2001/XMLSchema-instance\" \
             xsi:type=\"CanonicalUser\"><ID>1</ID><DisplayName>root</DisplayName></Grantee>\
             <Permission>FULL_CONTROL</Permission></Grant>"
        ));
        assert_eq!(parse_acl(text.as_bytes(), &owner), Ok(()));
        assert_eq!(parse_acl(b"", &owner), Ok(()));
        let code = |text: &str| parse_acl(text.as_bytes(), &owner).map_err(|error| error.code);
        let read = text.replace("FULL_CONTROL", "READ");
        assert_eq!(code(&read), Err(ErrorCode::NotImplemented));
        let group = text.replace(
            "<ID>1</ID><DisplayName>root</DisplayName></Grantee>",
            "<URI>http://acs.amazonaws.com/groups/global/AllUsers</URI></Grantee>",
        );
        assert_eq!(code(&group), Err(ErrorCode::NotImplemented));
        assert_eq!(code("<X/>"), Err(ErrorCode::MalformedACLError));
    }
}
