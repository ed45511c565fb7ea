//! Responses for bucket configurations that are not implemented.
//!
//! Bucket management tools read all of these on every run. A GET therefore returns what S3 returns
//! when the configuration is not set, while a PUT fails with `NotImplemented`.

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
}

impl UnsetConfiguration {
    /// Returns the document that S3 sends for a bucket without this configuration.
    pub fn response(self) -> String {
        match self {
            Self::Accelerate => Document::new("AccelerateConfiguration").finish(),
            Self::Logging => Document::new("BucketLoggingStatus").finish(),
            Self::RequestPayment => {
                let mut document = Document::new("RequestPaymentConfiguration");
                document.text("Payer", "BucketOwner");
                document.finish()
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn responds_as_s3_does_for_unset_configuration() {
        let payer = UnsetConfiguration::RequestPayment.response();
        assert!(payer.contains("<Payer>BucketOwner</Payer>"), "{payer}");
        let logging = UnsetConfiguration::Logging.response();
        assert!(logging.ends_with(
            "<BucketLoggingStatus xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\"></BucketLoggingStatus>"
        ));
    }
}
