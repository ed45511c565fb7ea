//! Splits large responses into messages of bounded size, and reassembles them.

use drive::{DriveRecords, Error, ScanPage};
use prost::Message;
use proto::codec;

/// Size in bytes at which a new message is started.
const PAGE_LEN: usize = 1 << 20;
/// Scan records per message. They hold only headers, so this stays far below the size limit.
const SCAN_RECORDS_MAX: usize = 4096;

pub(crate) fn split_records(records: DriveRecords) -> Vec<proto::RecordsResponse> {
    let mut pages = vec![proto::RecordsResponse::default()];
    let mut len = 0;
    for record in records {
        let record = proto::StoredRecord::from(record);
        if len >= PAGE_LEN {
            pages.push(proto::RecordsResponse::default());
            len = 0;
        }
        len += record.encoded_len();
        if let Some(page) = pages.last_mut() {
            page.records.push(record);
        }
    }
    pages
}

/// Decodes a message and appends its records.
pub(crate) fn append_records(
    records: &mut DriveRecords,
    page: proto::RecordsResponse,
) -> Result<(), Error> {
    for record in page.records {
        records.push(codec::decode_stored_record(record).ok_or(MALFORMED_RESPONSE)?);
    }
    Ok(())
}

pub(crate) fn split_scan(page: ScanPage) -> Vec<proto::ScanResponse> {
    let mut names = bytes::Bytes::from(page.key_bytes);
    let mut pages = Vec::new();
    while names.len() > PAGE_LEN {
        let names = names.split_to(PAGE_LEN);
        pages.push(proto::ScanResponse {
            names,
            ..proto::ScanResponse::default()
        });
    }
    let mut last = proto::ScanResponse {
        names,
        ..proto::ScanResponse::default()
    };
    for records in page.records.chunks(SCAN_RECORDS_MAX) {
        if !last.records.is_empty() {
            pages.push(std::mem::take(&mut last));
        }
        last.records = records.iter().map(proto::ScanRecord::from).collect();
    }
    last.next = page.next.map(Into::into);
    pages.push(last);
    pages
}

/// Appends a message to a scan page. Keys arrive before the records that refer to them.
pub(crate) fn append_scan(merged: &mut ScanPage, page: proto::ScanResponse) -> Result<(), Error> {
    if merged.key_bytes.is_empty() {
        merged.key_bytes = page.names.into();
    } else {
        merged.key_bytes.extend_from_slice(&page.names);
    }
    merged.records.reserve(page.records.len());
    for record in &page.records {
        let record = codec::decode_scan_record(record, merged.key_bytes.len());
        merged.records.push(record.ok_or(MALFORMED_RESPONSE)?);
    }
    merged.next = page.next.map(Into::into);
    Ok(())
}

/// The error for a response that cannot be decoded. It does not imply that stored data is corrupt
/// or missing.
pub(crate) const MALFORMED_RESPONSE: Error = Error::Io(std::io::ErrorKind::InvalidData);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_scan_page_is_split_and_reassembled() {
        let page = ScanPage {
            key_bytes: vec![7; 3 * PAGE_LEN + 5],
            records: Vec::new(),
            next: Some(vec![1]),
        };
        let pieces = split_scan(page.clone());
        assert_eq!(pieces.len(), 4);
        let mut merged = ScanPage::default();
        for piece in pieces {
            assert!(piece.encoded_len() < 2 * PAGE_LEN);
            append_scan(&mut merged, piece).unwrap();
        }
        assert_eq!((merged.key_bytes, merged.next), (page.key_bytes, page.next));
    }
}
