//! Fuzz targets for the log and the manifest.

use types::DriveId;

use super::batch::{self, ALIGN, HEADER_LEN, MAX_PEERS};
use super::entry::{self, Entry};
use super::index_value::{decode_header, decode_value, encode_header, encode_value};
use super::log_record::EncryptedRecord;
use super::manifest::{MAGIC, Manifest};
use super::segment::SegmentHeader;
use crate::fuzz::drive_keys;
use crate::record_key::RecordKey;

/// Parses the entries of a log batch, and checks that each survives encoding.
pub fn log_batch(input: &[u8]) -> Option<()> {
    let mut bytes = [&[0; HEADER_LEN], input].concat();
    let drive = DriveId::from_bytes([2; 16]);
    batch::finalize(&mut bytes, drive, 1, 1, 0, &[0; MAX_PEERS]);
    let mut rest = batch::decode(&bytes)
        .expect("a finalized batch decodes")
        .body;
    assert_eq!(rest, input);
    while !rest.is_empty() {
        let (parsed, next) = entry::decode(rest)?;
        assert!(next.len() < rest.len());
        rest = next;
        let mut out = Vec::new();
        match parsed {
            Entry::Record(record) => {
                check_record(&record)?;
                continue;
            }
            Entry::Fence(slot, epoch) => entry::put_fence(&mut out, slot, epoch),
            Entry::Watermark(mark) => entry::put_watermark(&mut out, &mark),
            Entry::Floor(slot, epoch) => entry::put_floor(&mut out, slot, epoch),
            Entry::Drop { key, freed } => entry::put_drop(&mut out, key, freed),
            Entry::Meta { key, value } => entry::put_meta(&mut out, key, value),
            Entry::RebuildState(rebuild_state) => entry::put_rebuild_state(&mut out, rebuild_state),
            Entry::File(data, generation) => entry::put_file(&mut out, data, generation),
            Entry::Queue(changes) => {
                super::queue_entries::decode_changes(changes, |_, _| {});
                entry::put_queue(&mut out, changes);
            }
        }
        assert_eq!(entry::decode(&out), Some((parsed, &[][..])));
    }
    Some(())
}

/// Reads a record as if it were decrypted, and checks the index entry that it yields.
fn check_record(encrypted: &EncryptedRecord<'_>) -> Option<()> {
    let record = encrypted.copy_ciphertext();
    let variable_len =
        record.record_key().len() + 16 * record.file_ids().count() + record.metadata().len();
    assert!(variable_len < encrypted.record_len as usize);
    let record_key = RecordKey::from_bytes(record.record_key())?;
    assert_eq!(
        record_key.index_key(record.created_seq(), record.seq()),
        record.index_key()
    );
    let related = [record_key.upload_of_part(), record_key.object_of_upload()];
    for other in related.into_iter().flatten() {
        assert_eq!(RecordKey::from_bytes(other.as_bytes()), Some(other));
    }
    let (header, slot) = decode_header(record.header(), record.created_seq(), record.seq())?;
    let location = encrypted.location(1, 0);
    let value = decode_value(
        &record.index_key(),
        &encode_value(&encode_header(&header, slot), location),
    );
    let value = value.map(|value| (value.header, value.slot, value.location));
    assert_eq!(value, Some((header, slot, location)));
    Some(())
}

/// Parses the first block of a segment or of a batch.
pub fn log_header(input: &[u8]) -> Option<()> {
    let mut block = input.to_vec();
    block.resize(ALIGN - 8, 0);
    block.extend(crc_fast::crc64_nvme(&block).to_le_bytes());
    if let Some(header) = SegmentHeader::decode(&block) {
        assert_eq!(SegmentHeader::decode(&header.encode()), Some(header));
        return Some(());
    }
    let crc = batch::checksum(&block);
    block[HEADER_LEN - 8..HEADER_LEN].copy_from_slice(&crc.to_le_bytes());
    let batch = batch::decode(&block)?;
    assert_eq!(batch.body.len(), batch.header.body_len as usize);
    Some(())
}

/// Parses a manifest, and checks that it survives encoding.
pub fn manifest(input: &[u8]) -> Option<()> {
    let key = drive_keys().derive("fuzz");
    let mut bytes = input.to_vec();
    let hash = key.encrypt(&mut bytes, MAGIC.len(), &[]);
    bytes.extend(hash);
    let manifest = Manifest::decode(&bytes, &key)?;
    let decoded = Manifest::decode(&manifest.encode(&key), &key);
    assert_eq!(decoded, Some(manifest));
    Some(())
}
