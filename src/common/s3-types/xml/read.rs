//! A parser for small, untrusted XML documents, with limits on size and depth.

use quick_xml::Reader;
use quick_xml::events::Event;

use crate::error::{ErrorCode, S3Error};

/// Maximum nesting depth. Supported S3 documents need at most four levels.
const DEPTH_MAX: usize = 8;
/// Maximum number of elements. Enough for 10,000 parts, but not for a body filled with empty tags.
const ELEMENTS_MAX: usize = 100_000;

/// An XML element with its local name, text and children. Attributes and namespaces are ignored.
#[derive(Debug, Default)]
pub struct Element {
    /// The name.
    pub name: String,
    text: String,
    /// The children, in order.
    pub children: Vec<Element>,
}

impl Element {
    /// Parses a document with the given root element.
    ///
    /// # Errors
    ///
    /// - `MaxMessageLengthExceeded` if `body` is longer than `len_max` bytes.
    /// - `MissingRequestBodyError` if it is empty.
    /// - `MalformedXML` for another root, invalid UTF-8, a DOCTYPE, a custom entity, or truncated
    ///   or trailing input.
    pub fn parse(body: &[u8], root: &str, len_max: usize) -> Result<Self, S3Error> {
        Self::parse_any(body, &[root], len_max)
    }

    /// Like [`Self::parse`], but accepts any of several root names.
    pub(crate) fn parse_any(body: &[u8], roots: &[&str], len_max: usize) -> Result<Self, S3Error> {
        if body.len() > len_max {
            return Err(S3Error::too_large(
                ErrorCode::MaxMessageLengthExceeded,
                len_max as u64,
            ));
        }
        if body.trim_ascii().is_empty() {
            return Err(ErrorCode::MissingRequestBodyError.into());
        }
        let document = parse_document(body).ok_or(ErrorCode::MalformedXML)?;
        if roots.contains(&document.name.as_str()) {
            Ok(document)
        } else {
            Err(ErrorCode::MalformedXML.into())
        }
    }

    /// Returns the text without surrounding whitespace.
    ///
    /// # Errors
    ///
    /// `MalformedXML` if the element has children.
    pub fn trimmed_text(&self) -> Result<&str, S3Error> {
        self.raw_text().map(str::trim)
    }

    /// Returns whether the element has text other than whitespace, also between its children.
    pub(crate) fn has_text(&self) -> bool {
        !self.text.trim().is_empty()
    }

    /// Returns the text untrimmed, as object keys need.
    ///
    /// # Errors
    ///
    /// `MalformedXML` if the element has children.
    pub fn raw_text(&self) -> Result<&str, S3Error> {
        if self.children.is_empty() {
            Ok(&self.text)
        } else {
            Err(ErrorCode::MalformedXML.into())
        }
    }

    /// Returns the child with this name, if any.
    ///
    /// # Errors
    ///
    /// `MalformedXML` if there are several.
    pub fn child(&self, name: &str) -> Result<Option<&Element>, S3Error> {
        let mut found = self.children.iter().filter(|child| child.name == name);
        match (found.next(), found.next()) {
            (child, None) => Ok(child),
            (_, Some(_)) => Err(self.invalid(&format!("has more than one {name}"))),
        }
    }

    /// Returns the child with this name.
    ///
    /// # Errors
    ///
    /// `MalformedXML` unless there is exactly one.
    pub fn required_child(&self, name: &str) -> Result<&Element, S3Error> {
        self.child(name)?
            .ok_or_else(|| self.invalid(&format!("needs {name}")))
    }

    /// Returns the trimmed text of each child with this name.
    pub(crate) fn child_texts(&self, name: &str) -> Result<Vec<String>, S3Error> {
        let children = self.children.iter().filter(|child| child.name == name);
        children
            .map(|child| Ok(child.trimmed_text()?.to_owned()))
            .collect()
    }

    /// Returns the value of a boolean child, or `false` if there is none.
    pub(crate) fn child_flag(&self, name: &str) -> Result<bool, S3Error> {
        let Some(child) = self.child(name)? else {
            return Ok(false);
        };
        let flag = child.trimmed_text()?.to_ascii_lowercase().parse();
        flag.map_err(|_| child.invalid("must be true or false"))
    }

    /// Checks that every child has one of the given names.
    ///
    /// # Errors
    ///
    /// `MalformedXML` for any other child.
    pub fn allow_only(&self, names: &[&str]) -> Result<(), S3Error> {
        let mut children = self.children.iter();
        match children.find(|child| !names.contains(&child.name.as_str())) {
            None => Ok(()),
            Some(other) => Err(self.invalid(&format!(
                "cannot have {:.64}; its fields are {}",
                other.name,
                names.join(", ")
            ))),
        }
    }

    /// Returns `MalformedXML`, with a sentence that consists of this element's name and `problem`.
    /// The standard message would not help users who wrote JSON, which their client converted.
    pub(crate) fn invalid(&self, problem: &str) -> S3Error {
        S3Error::new(
            ErrorCode::MalformedXML,
            format!("{:.64} {problem}.", self.name),
        )
    }
}

fn parse_document(body: &[u8]) -> Option<Element> {
    // XML cannot represent NUL, so no response could return a value that contains one.
    let text = str::from_utf8(body).ok().filter(|_| !body.contains(&0))?;
    let text = text.strip_prefix('\u{feff}').unwrap_or(text);
    let mut reader = Reader::from_str(text);
    // The stack starts with a synthetic parent of the root, so that every element has a parent.
    let mut open = vec![Element::default()];
    let mut count = 0;
    loop {
        match reader.read_event().ok()? {
            Event::Eof => break,
            Event::Decl(_) | Event::Comment(_) => {}
            Event::DocType(_) | Event::PI(_) => return None,
            Event::Start(start) => {
                count += 1;
                if open.len() > DEPTH_MAX || count > ELEMENTS_MAX {
                    return None;
                }
                open.push(empty_element(start.local_name().into_inner()));
            }
            Event::Empty(start) => {
                count += 1;
                if count > ELEMENTS_MAX {
                    return None;
                }
                let element = empty_element(start.local_name().into_inner());
                open.last_mut()?.children.push(element);
            }
            Event::End(_) => {
                let element = open.pop()?;
                open.last_mut()?.children.push(element);
            }
            Event::Text(text) => open.last_mut()?.text.push_str(&text.xml10_content()),
            Event::CData(text) => open.last_mut()?.text.push_str(&text.xml10_content()),
            Event::GeneralRef(reference) => {
                let symbol = match &*reference {
                    "amp" => '&',
                    "lt" => '<',
                    "gt" => '>',
                    "quot" => '"',
                    "apos" => '\'',
                    _ => reference.resolve_char_ref().ok()??,
                };
                open.last_mut()?.text.push(symbol);
            }
        }
    }
    let mut top = open.pop()?;
    let has_single_root = open.is_empty() && top.children.len() == 1 && top.text.trim().is_empty();
    has_single_root.then(|| top.children.pop())?
}

fn empty_element(name: &str) -> Element {
    Element {
        name: name.to_owned(),
        ..Element::default()
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::{any, proptest};

    use super::*;

    fn code(body: &[u8]) -> Option<ErrorCode> {
        Element::parse(body, "A", 1 << 20)
            .err()
            .map(|error| error.code)
    }

    #[test]
    fn rejects_malformed_and_unsafe_documents() {
        let deep = ["<A>".repeat(10_000), "</A>".repeat(10_000)].concat();
        let wide = format!("<A>{}</A>", "<B/>".repeat(ELEMENTS_MAX));
        let table: [&[u8]; 16] = [
            b"text",
            b"<A>",
            b"<A></B>",
            b"<B/>",
            b"<A/><A/>",
            b"<A/>x",
            b"<A>&unknown;</A>",
            b"<A>&#0;</A>",
            b"<A>\0</A>",
            b"<A>&#xd800;</A>",
            b"<A>\xff</A>",
            b"<!DOCTYPE A [<!ENTITY x \"y\">]><A>&x;</A>",
            b"<!DOCTYPE A SYSTEM \"file:///etc/passwd\"><A/>",
            b"<?pi x?><A/>",
            deep.as_bytes(),
            wide.as_bytes(),
        ];
        for body in table {
            let preview = String::from_utf8_lossy(body.get(..40).unwrap_or(body));
            assert_eq!(code(body), Some(ErrorCode::MalformedXML), "{preview}");
        }
        let long = vec![b' '; (1 << 20) + 1];
        assert_eq!(code(&long), Some(ErrorCode::MaxMessageLengthExceeded));
        for empty in [b"".as_slice(), b" \r\n"] {
            assert_eq!(code(empty), Some(ErrorCode::MissingRequestBodyError));
        }
    }

    #[test]
    fn text_is_unescaped_once_and_names_lose_their_prefix() {
        let body = "\u{feff}<?xml version=\"1.0\"?><!-- c --><s3:A xmlns:s3=\"x\">\n <K> a&amp;lt;\
                    <![CDATA[<b>]]>&#xfc; </K><E/></s3:A>";
        let root = Element::parse(body.as_bytes(), "A", 1 << 20).unwrap();
        assert_eq!(
            root.required_child("K").unwrap().raw_text(),
            Ok(" a&lt;<b>ü ")
        );
        assert_eq!(root.required_child("E").unwrap().trimmed_text(), Ok(""));
        assert!(root.trimmed_text().is_err(), "it has children");
        assert!(root.required_child("X").is_err() && root.allow_only(&["K"]).is_err());
    }

    proptest! {
        #[test]
        fn no_body_panics(bytes in vec(any::<u8>(), 0..200), text in "[<>/A&;#x\\[\\]!?\"= -]{0,80}") {
            let _ = code(&bytes);
            let _ = code(text.as_bytes());
        }
    }
}
