//! A minimal XML writer.

use std::borrow::Cow;
use std::fmt::{self, Write};

use types::{Etag, Timestamp};

use crate::op::Encoding;
use crate::percent::encode_into;
use crate::time::push_iso8601;

/// The namespace of S3's documents.
const NAMESPACE: &str = "http://s3.amazonaws.com/doc/2006-03-01/";

/// Shortens client input that a response repeats to `len_max` bytes, followed by `...`.
///
/// Escaping multiplies the length by up to six, so an unbounded echo would let a request occupy
/// much more memory than its own size.
pub(super) fn truncate_echo(text: &str, len_max: usize) -> Cow<'_, str> {
    if text.len() > len_max {
        // Rounding up keeps the result longer than the limit, so it never equals a valid value.
        format!("{}...", &text[..text.ceil_char_boundary(len_max)]).into()
    } else {
        text.into()
    }
}

/// A document under construction. Elements are written in the order of the calls.
pub struct Document {
    out: String,
    root: &'static str,
}

impl Document {
    /// The XML declaration that starts every document.
    pub const DECLARATION: &'static str = "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n";

    /// Starts a document in S3's namespace.
    pub fn new(root: &'static str) -> Self {
        Self::with_namespace(NAMESPACE, root)
    }

    /// Starts a document in the given namespace.
    pub(crate) fn with_namespace(namespace: &'static str, root: &'static str) -> Self {
        let mut document = Self::start(root);
        document.out.push_str(" xmlns=\"");
        document.out.push_str(namespace);
        document.out.push_str("\">");
        document
    }

    /// Starts a document without a namespace, as used for errors.
    pub fn without_namespace(root: &'static str) -> Self {
        let mut document = Self::start(root);
        document.out.push('>');
        document
    }

    fn start(root: &'static str) -> Self {
        let mut out = String::with_capacity(256);
        out.push_str(Self::DECLARATION);
        out.push('<');
        out.push_str(root);
        Self { out, root }
    }

    /// Reserves capacity for `bytes` more, to avoid reallocating during a long listing.
    pub(crate) fn reserve(&mut self, bytes: usize) {
        self.out.reserve(bytes);
    }

    fn open(&mut self, name: &str) {
        self.out.push('<');
        self.out.push_str(name);
        self.out.push('>');
    }

    fn close(&mut self, name: &str) {
        self.out.push_str("</");
        self.out.push_str(name);
        self.out.push('>');
    }

    /// Writes `<name>value</name>`, escaping the value.
    pub fn text(&mut self, name: &str, value: &str) {
        self.open(name);
        escape_into(&mut self.out, value);
        self.close(name);
    }

    /// Writes escaped text directly into the open element.
    pub(crate) fn body(&mut self, value: &str) {
        escape_into(&mut self.out, value);
    }

    /// Writes a text element if there is a value.
    pub fn optional(&mut self, name: &str, value: Option<&str>) {
        if let Some(value) = value {
            self.text(name, value);
        }
    }

    /// Writes a key, prefix or delimiter in the requested encoding.
    pub(crate) fn key(&mut self, name: &str, value: &str, encoding: Encoding) {
        self.open(name);
        match encoding {
            Encoding::Plain => escape_into(&mut self.out, value),
            Encoding::Url => encode_into(&mut self.out, value),
        }
        self.close(name);
    }

    /// Writes `EncodingType` if the client requested URL encoding.
    pub(crate) fn encoding(&mut self, encoding: Encoding) {
        if encoding == Encoding::Url {
            self.text("EncodingType", "url");
        }
    }

    /// Writes an element without escaping. Use only for numbers, booleans and IDs, which cannot
    /// contain markup.
    pub fn unescaped_text(&mut self, name: &str, value: impl fmt::Display) {
        self.open(name);
        write!(self.out, "{value}").expect("writing to a String cannot fail");
        self.close(name);
    }

    pub(crate) fn time(&mut self, name: &str, offset: Timestamp) {
        self.open(name);
        push_iso8601(&mut self.out, offset);
        self.close(name);
    }

    /// Writes `<ETag>"tag"</ETag>`, with the quotes escaped as in AWS.
    pub(crate) fn etag(&mut self, etag: Etag) {
        let etag = match etag {
            Etag::Multipart(..) => etag,
            _ => Etag::Md5(etag.digest()),
        };
        self.unescaped_text("ETag", format_args!("&quot;{etag}&quot;"));
    }

    /// Writes an element whose content is produced by `write`.
    pub fn element(&mut self, name: &str, write: impl FnOnce(&mut Self)) {
        self.open(name);
        write(self);
        self.close(name);
    }

    /// Like [`Self::element`], with attributes. They are not escaped and must not contain client
    /// input.
    pub(crate) fn element_with_attributes(
        &mut self,
        name: &str,
        attributes: &'static str,
        write: impl FnOnce(&mut Self),
    ) {
        self.out.push('<');
        self.out.push_str(name);
        self.out.push(' ');
        self.out.push_str(attributes);
        self.out.push('>');
        write(self);
        self.close(name);
    }

    /// Closes the root element and returns the document.
    pub fn finish(mut self) -> String {
        let root = self.root;
        self.close(root);
        self.out
    }
}

/// Escapes markup and characters that XML 1.0 does not allow.
///
/// Control characters become character references, as in AWS. Strict parsers reject those, so
/// clients request `encoding-type=url`.
fn escape_into(out: &mut String, text: &str) {
    // Fast path: most text needs no escaping, and scanning bytes is faster than decoding
    // characters. 0xef is the first byte of U+FFFE and U+FFFF, among others.
    let may_need_escape = |b: u8| b < b' ' || matches!(b, b'&' | b'<' | b'>' | b'"' | 0x7f | 0xef);
    if !text.bytes().any(may_need_escape) {
        out.push_str(text);
        return;
    }
    let mut flushed = 0;
    for (offset, symbol) in text.char_indices() {
        let reference = match symbol {
            '&' => "&amp;",
            '<' => "&lt;",
            '>' => "&gt;",
            '"' => "&quot;",
            '\n' | '\t' => continue,
            c if c < ' ' || matches!(c, '\u{7f}' | '\u{fffe}' | '\u{ffff}') => "",
            _ => continue,
        };
        out.push_str(text.get(flushed..offset).unwrap_or_default());
        if reference.is_empty() {
            write!(out, "&#x{:x};", u32::from(symbol)).expect("writing to a String cannot fail");
        } else {
            out.push_str(reference);
        }
        flushed = offset + symbol.len_utf8();
    }
    out.push_str(text.get(flushed..).unwrap_or_default());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_cannot_break_out_of_its_element() {
        let mut document = Document::without_namespace("A");
        document.text("Key", "</Key>&\"ü\r\u{1}");
        let expected = "<A><Key>&lt;/Key&gt;&amp;&quot;ü&#xd;&#x1;</Key></A>";
        assert!(document.finish().ends_with(expected));
    }
}
