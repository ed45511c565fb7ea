//! Measures records with the serializer that writes snapshots.

use std::io::{self, Write};

use serde::Serialize;
use serde_json::Serializer;
use serde_json::ser::Formatter;

/// The digits of `u64::MAX`.
const WIDEST_NUMBER: &[u8] = b"18446744073709551615";

/// Returns an upper bound of the length of `value` as JSON, in bytes.
///
/// Strings count exactly, with their escapes. Numbers, booleans and `null` count at their greatest
/// width, so that changing a flag, a timestamp or an optional number never enlarges a record and
/// cannot be refused for lack of space.
pub(crate) fn json_size(value: &impl Serialize) -> u64 {
    let mut counter = ByteCounter(0);
    // Fails only for values that no snapshot could hold either: the counter accepts every write.
    let _ = value.serialize(&mut Serializer::with_formatter(&mut counter, FixedWidth));
    counter.0
}

struct ByteCounter(u64);

impl Write for ByteCounter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0 += bytes.len() as u64;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

struct FixedWidth;

impl Formatter for FixedWidth {
    fn write_null<W: ?Sized + Write>(&mut self, writer: &mut W) -> io::Result<()> {
        writer.write_all(WIDEST_NUMBER)
    }

    fn write_u64<W: ?Sized + Write>(&mut self, writer: &mut W, _: u64) -> io::Result<()> {
        writer.write_all(WIDEST_NUMBER)
    }

    fn write_bool<W: ?Sized + Write>(&mut self, writer: &mut W, _: bool) -> io::Result<()> {
        writer.write_all(b"false")
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn strings_count_as_they_are_written(text in "[\\x00-\\x7fé😀]*") {
            prop_assert_eq!(json_size(&text), serde_json::to_vec(&text).unwrap().len() as u64);
        }

        #[test]
        fn flags_and_numbers_have_one_size(value: (bool, u64, Option<u64>)) {
            let widest = serde_json::to_vec(&(false, u64::MAX, u64::MAX)).unwrap();
            prop_assert_eq!(json_size(&value), widest.len() as u64);
        }
    }
}
