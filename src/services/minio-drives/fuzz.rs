//! Entry points for the fuzz targets in `cluster-tests/fuzz`.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::{FutureExt, StreamExt, TryStreamExt, stream};
use twox_hash::XxHash64;

use crate::attributes::Subject;
use crate::encryption::Key;
use crate::files::{Entry, Layout};
use crate::local::LocalDrive;
use crate::set::{Member, Set};
use crate::stream::slice;
use crate::{compression, quorum};

/// Decides the versions in an `xl.meta`. The input is also tried as the body of one, with a valid
/// checksum, which a fuzzer cannot find.
pub fn xl_meta(input: &[u8]) -> Option<()> {
    let len = u32::try_from(input.len()).ok()?.to_be_bytes();
    let checksum = (XxHash64::oneshot(0, input) as u32).to_be_bytes();
    let wrapped = [b"XL2 \x01\0\x03\0\xc6", &len[..], input, b"\xce", &checksum].concat();
    let member = Member {
        drive: Arc::new(LocalDrive::new("")),
        is_healing: false,
    };
    let set = Set {
        layout: Layout::Erasure,
        members: vec![Some(member)],
    };
    // The master key of the fixtures, from which the seeds come.
    let master_key = Key::new((0..32).collect());
    let subject = Subject {
        bucket: "sealed",
        key: "s3",
        master_key: master_key.as_ref(),
    };
    let mut accepted = None;
    for file in [input.to_vec(), wrapped] {
        let entry = Entry::Directory {
            metadata: Some(file.into()),
            has_children: false,
            modified_nanos: 0,
        };
        for version in quorum::decide(&set, subject, &[Some(&entry)]).versions {
            if version.obstacle.is_none() {
                let parts: u64 = version.parts.iter().map(|part| part.size).sum();
                assert!(version.parts.is_empty() || parts == version.size);
                accepted = Some(());
            }
        }
    }
    accepted
}

/// Decodes the start of an S2 stream that arrives in small pieces, and parses the input as an index.
pub fn s2(input: &[u8]) -> Option<()> {
    let size = compression::read_varint(&mut &*input)? / 2;
    let point = compression::seek(input, size, size / 2);
    assert!(point.is_none_or(|point| point.plain <= size / 2));
    let pieces = input
        .chunks(100)
        .map(|piece| Ok(Bytes::copy_from_slice(piece)));
    let plain = compression::decompress(stream::iter(Vec::from_iter(pieces)).boxed());
    let start: Vec<Bytes> = slice(plain, 1..9000).try_collect().now_or_never()?.ok()?;
    assert_eq!(start.concat().len(), 8999);
    Some(())
}
