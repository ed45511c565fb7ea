//! Responses for bucket configurations that are not implemented.
//!
//! Bucket management tools read all of these on every run. A GET therefore returns what S3 returns
//! when the configuration is not set, while a PUT fails with `NotImplemented`.

use crate::error::ErrorCode;
use crate::xml::Document;

/// A bucket configuration that cannot be set.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UnsetConfiguration {
    /// `?accelerate`.
    Accelerate,
    /// `?logging`.
    Logging,
    /// `?requestPayment`.
    RequestPayment,
    /// `?website`.
    Website,
}

impl UnsetConfiguration {
    /// Returns the document that S3 sends for a bucket without this configuration.
    ///
    /// # Errors
    ///
    /// The "not found" code of the configuration, where S3 sends an error instead.
    pub fn response(self) -> Result<String, ErrorCode> {
        match self {
            Self::Accelerate => Ok(Document::new("AccelerateConfiguration").finish()),
            Self::Logging => Ok(Document::new("BucketLoggingStatus").finish()),
            Self::RequestPayment => {
                let mut document = Document::new("RequestPaymentConfiguration");
                document.text("Payer", "BucketOwner");
                Ok(document.finish())
            }
            Self::Website => Err(ErrorCode::NoSuchWebsiteConfiguration),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn responds_as_s3_does_for_unset_configuration() {
        let website = UnsetConfiguration::Website.response();
        assert_eq!(website, Err(ErrorCode::NoSuchWebsiteConfiguration));
        let payer = UnsetConfiguration::RequestPayment.response().unwrap();
        assert!(payer.contains("<Payer>BucketOwner</Payer>"), "{payer}");
        let logging = UnsetConfiguration::Logging.response().unwrap();
        assert!(logging.ends_with(
            "<BucketLoggingStatus xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\"></BucketLoggingStatus>"
        ));
    }
}
