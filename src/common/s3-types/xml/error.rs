//! Errors as documents (S3 API Reference, "REST error responses").

use crate::error::S3Error;
use crate::xml::write::{Document, truncate_echo};

/// The longest text in an error. The percent-encoded path of the longest key fits.
pub(super) const ERROR_TEXT_MAX: usize = 4096;

impl S3Error {
    /// Serializes the error response. Responses to HEAD, and `NotModified`, must not include it.
    pub fn to_xml(&self, resource: &str, request_id: &str, host_id: &str) -> String {
        let mut document = Document::without_namespace("Error");
        document.text("Code", self.code.as_str());
        document.text("Message", &truncate_echo(&self.message, ERROR_TEXT_MAX));
        for (element, text) in &self.details {
            document.text(element, &truncate_echo(text, ERROR_TEXT_MAX));
        }
        document.text("Resource", &truncate_echo(resource, ERROR_TEXT_MAX));
        document.text("RequestId", request_id);
        document.text("HostId", host_id);
        document.finish()
    }
}

#[cfg(test)]
mod tests {
    use crate::error::{ErrorCode, S3Error};

    #[test]
    fn overlong_input_is_not_repeated_in_full() {
        let long = "€".repeat(100_000);
        let error = S3Error::new(ErrorCode::InvalidPart, long.clone()).with_detail("ETag", &long);
        assert!(error.to_xml(&long, "id", "host").len() < 13_000);
        assert!(error.to_sts_xml("id").len() < 5_000);
    }

    #[test]
    fn error_xml_matches_aws() {
        let error = S3Error::from(ErrorCode::NoSuchKey).with_detail("Key", "a<b");
        let expected = "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n\
            <Error><Code>NoSuchKey</Code><Message>The specified key does not exist.</Message>\
            <Key>a&lt;b</Key><Resource>/abc/a&lt;b</Resource><RequestId>4442587FB7D0A2F9</RequestId>\
            <HostId>host</HostId></Error>";
        assert_eq!(
            error.to_xml("/abc/a<b", "4442587FB7D0A2F9", "host"),
            expected
        );
    }
}
