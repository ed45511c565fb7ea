//! The operations of a multipart upload.

use std::collections::BTreeMap;
use std::ops::Range;

use http::{HeaderMap, Method};
use s3_types::{
    Checksum, ChecksumAlgorithm, ChecksumType, Document, Element, combine_crcs, composite_checksum,
};

use crate::error::Error;
use crate::object::{Payload, Stored, non_empty};
use crate::request::{ApiRequest, child_text};
use crate::version::{RemoteKey, set_header};

/// A part that the server has stored.
#[derive(Debug, Clone)]
pub struct UploadedPart {
    pub(crate) number: u32,
    pub(crate) etag: String,
    /// Whether the ETag is known to be the MD5 of the data.
    pub(crate) etag_is_md5: bool,
    /// The additional checksum.
    pub checksum: Option<Checksum>,
    /// The size in bytes.
    pub len: u64,
}

impl UploadedPart {
    fn parse(element: &Element, number: u32, len: u64, algorithm: ChecksumAlgorithm) -> Self {
        Self {
            number,
            etag: child_text(element, "ETag").trim_matches('"').to_owned(),
            etag_is_md5: false,
            checksum: Checksum::parse(algorithm, child_text(element, algorithm.element())),
            len,
        }
    }
}

impl RemoteKey<'_> {
    /// Starts a multipart upload and returns its ID. `id` is the version ID of a foreign version.
    pub(crate) async fn create_upload(
        self,
        id: Option<&str>,
        headers: &HeaderMap,
        checksum: Option<(ChecksumAlgorithm, ChecksumType)>,
    ) -> Result<String, Error> {
        let request = self.request(Method::POST, id).query("uploads", "");
        let mut request = request.headers(headers);
        if let Some((algorithm, kind)) = checksum {
            let headers = &mut request.headers;
            set_header(headers, "x-amz-checksum-algorithm", algorithm.as_str())?;
            set_header(headers, "x-amz-checksum-type", kind.as_str())?;
        }
        let response = self.client.send(&request).await?;
        let result = response.parse_xml("InitiateMultipartUploadResult").ok();
        let upload_id = result.and_then(|result| non_empty(child_text(&result, "UploadId")));
        upload_id.ok_or_else(|| self.invalid_response())
    }

    /// Sends UploadPart.
    ///
    /// # Errors
    ///
    /// As for [`Self::put_object`].
    pub async fn upload_part(
        self,
        upload_id: &str,
        number: u32,
        payload: Payload<'_, '_>,
    ) -> Result<UploadedPart, Error> {
        self.upload_part_with(upload_id, number, &HeaderMap::new(), payload)
            .await
    }

    /// Sends UploadPart with further headers.
    pub(crate) async fn upload_part_with(
        self,
        upload_id: &str,
        number: u32,
        headers: &HeaderMap,
        payload: Payload<'_, '_>,
    ) -> Result<UploadedPart, Error> {
        let checksum = payload.checksum();
        let len = payload.len();
        let request = self.part_request(upload_id, number).headers(headers);
        let (stored, response) = self.send_payload(request, payload).await?;
        let sse_c = response.header("x-amz-server-side-encryption-customer-algorithm");
        let is_kms = response.header("x-amz-server-side-encryption") == "aws:kms";
        Ok(UploadedPart {
            number,
            etag: stored.etag,
            etag_is_md5: !is_kms && sse_c.is_empty(),
            checksum,
            len,
        })
    }

    /// Sends UploadPartCopy. It copies `range` of the `size` bytes that the headers `source` name.
    ///
    /// # Errors
    ///
    /// As for [`Self::copy_object`].
    pub async fn copy_part(
        self,
        upload_id: &str,
        number: u32,
        range: Range<u64>,
        size: u64,
        source: &HeaderMap,
        algorithm: ChecksumAlgorithm,
    ) -> Result<UploadedPart, Error> {
        let mut request = self.part_request(upload_id, number).headers(source);
        let len = range.end - range.start;
        // An empty object has no valid range.
        if len < size {
            let bytes = format!("bytes={}-{}", range.start, range.end - 1);
            set_header(&mut request.headers, "x-amz-copy-source-range", &bytes)?;
        }
        let (_, result) = self.send_for_result(&request, "CopyPartResult").await?;
        Ok(UploadedPart::parse(&result, number, len, algorithm))
    }

    /// Lists the stored parts by part number.
    ///
    /// # Errors
    ///
    /// Status 404 if the upload does not exist.
    pub async fn list_parts(
        self,
        upload_id: &str,
        algorithm: ChecksumAlgorithm,
    ) -> Result<BTreeMap<u32, UploadedPart>, Error> {
        let mut parts = BTreeMap::new();
        let mut marker = 0_u32;
        loop {
            let request = self.upload_request(Method::GET, upload_id);
            let request = request.query("part-number-marker", &marker.to_string());
            let response = self.client.send(&request).await?;
            let page = response.parse_xml("ListPartsResult")?;
            for part in page.children.iter().filter(|child| child.name == "Part") {
                let number = child_text(part, "PartNumber").parse().unwrap_or(0);
                let len = child_text(part, "Size").parse().unwrap_or(0);
                parts.insert(number, UploadedPart::parse(part, number, len, algorithm));
            }
            if child_text(&page, "IsTruncated") != "true" {
                return Ok(parts);
            }
            let next = child_text(&page, "NextPartNumberMarker").parse().ok();
            marker = next
                .filter(|next| *next > marker)
                .ok_or_else(|| self.invalid_response())?;
        }
    }

    /// Sends CompleteMultipartUpload.
    ///
    /// # Errors
    ///
    /// - [`Error::InvalidResponse`] unless the result document has an ETag.
    /// - [`Error::ChecksumMismatch`] if the object's checksum does not match those of the parts.
    pub(crate) async fn complete_upload(
        self,
        upload_id: &str,
        parts: &[UploadedPart],
        headers: &HeaderMap,
    ) -> Result<Stored, Error> {
        const ROOT: &str = "CompleteMultipartUploadResult";
        let mut document = Document::new("CompleteMultipartUpload");
        for part in parts {
            document.element("Part", |document| {
                document.unescaped_text("PartNumber", part.number);
                document.text("ETag", &part.etag);
                if let Some(checksum) = part.checksum {
                    document.text(checksum.algorithm().element(), &checksum.to_base64());
                }
            });
        }
        let request = self.upload_request(Method::POST, upload_id);
        let request = request.headers(headers).body(document.finish());
        let (stored, result) = self.send_for_result(&request, ROOT).await?;
        match checksum_matches(&result, parts) {
            Some(false) => Err(Error::ChecksumMismatch(self.name())),
            _ => Ok(stored),
        }
    }

    /// Sends AbortMultipartUpload.
    ///
    /// # Errors
    ///
    /// [`Error::InvalidResponse`] unless the status is 204.
    pub async fn abort_upload(self, upload_id: &str) -> Result<(), Error> {
        let request = self.upload_request(Method::DELETE, upload_id);
        self.client.send_delete(&request).await.map(drop)
    }

    fn upload_request(self, method: Method, upload_id: &str) -> ApiRequest {
        let request = self.request(method, None).query("uploadId", upload_id);
        request.headers(&self.client.transport.sse.access_headers(&self.name()))
    }

    fn part_request(self, upload_id: &str, number: u32) -> ApiRequest {
        let request = self.upload_request(Method::PUT, upload_id);
        request.query("partNumber", &number.to_string())
    }
}

/// Compares the checksum in `result` with those of the parts. Returns `None` if one is missing.
fn checksum_matches(result: &Element, parts: &[UploadedPart]) -> Option<bool> {
    let parts = parts.iter().map(|part| Some((part.checksum?, part.len)));
    let parts: Vec<_> = parts.collect::<Option<_>>()?;
    let checksums: Vec<_> = parts.iter().map(|(checksum, _)| *checksum).collect();
    let reported = non_empty(child_text(result, checksums.first()?.algorithm().element()))?;
    // Older servers return a composite checksum regardless of the requested type.
    let expected = [combine_crcs(&parts), composite_checksum(&checksums)];
    let mut expected = expected.iter().flatten();
    Some(expected.any(|expected| {
        expected.to_text() == reported || expected.checksum.to_base64() == reported
    }))
}
