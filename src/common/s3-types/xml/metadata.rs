//! The elements that MinIO's `metadata=true` adds to the entries of a listing.

use crate::percent::encode_into;
use crate::xml::write::Document;

/// The metadata and tags of a listed object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListedMetadata {
    /// System metadata. The names are chosen by the server and must be valid XML names.
    pub system: Vec<(String, String)>,
    /// User metadata, with names in lower case and without `x-amz-meta-`.
    pub user: Vec<(String, String)>,
    /// Object tags.
    pub tags: Vec<(String, String)>,
}

impl ListedMetadata {
    pub(super) fn write(&self, document: &mut Document) {
        document.element("UserMetadata", |xml| {
            for (name, value) in &self.system {
                xml.text(name, value);
            }
            for (name, value) in &self.user {
                xml.text(&element_name(name), value);
            }
        });
        let mut tags = String::new();
        for (name, value) in &self.tags {
            if !tags.is_empty() {
                tags.push('&');
            }
            encode_into(&mut tags, name);
            tags.push('=');
            encode_into(&mut tags, value);
        }
        if !tags.is_empty() {
            document.text("UserTags", &tags);
        }
    }
}

/// Returns the element for a user metadata name, capitalized as by MinIO: `mc` compares exactly.
///
/// Header names can contain characters that XML names cannot. They become `_xHHHH_`, so that one
/// object cannot make a listing unparsable.
fn element_name(name: &str) -> String {
    let mut element = "X-Amz-Meta-".to_owned();
    for symbol in name.chars() {
        if !symbol.is_ascii_alphanumeric() && !matches!(symbol, '-' | '_' | '.') {
            let escaped = format!("_x{:04X}_", u32::from(symbol));
            element.push_str(&escaped);
        } else if element.ends_with('-') {
            element.push(symbol.to_ascii_uppercase());
        } else {
            element.push(symbol);
        }
    }
    element
}
