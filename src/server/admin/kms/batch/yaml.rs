//! Parses YAML with a limit on the expansion of aliases.
//!
//! `serde_norway` limits how many aliases it follows, but not their size: 8 KiB of nested aliases
//! can expand to gigabytes.

use std::cell::Cell;
use std::fmt;

use serde::de::{DeserializeSeed, Deserializer, Error, MapAccess, SeqAccess, Visitor};
use serde_norway::Value;

/// The most nodes and bytes of text, added together, that a document may expand to.
const EXPANDED_SIZE_MAX: usize = 32 << 10;

/// Parses a document without tags.
///
/// # Errors
///
/// If the text is not valid YAML, or exceeds [`EXPANDED_SIZE_MAX`] with its aliases expanded.
pub(super) fn parse(text: &str) -> Result<Value, serde_norway::Error> {
    let remaining = Cell::new(EXPANDED_SIZE_MAX);
    SizeLimit(&remaining).deserialize(serde_norway::Deserializer::from_str(text))?;
    serde_norway::from_str(text)
}

/// Visits every node, and subtracts its size from the remaining size.
#[derive(Clone, Copy)]
struct SizeLimit<'a>(&'a Cell<usize>);

impl SizeLimit<'_> {
    fn subtract<E: Error>(self, size: usize) -> Result<(), E> {
        let remaining = self.0.get().checked_sub(size);
        let remaining = remaining.ok_or_else(|| E::custom("its aliases expand beyond 32 KiB"))?;
        self.0.set(remaining);
        Ok(())
    }
}

impl<'de> DeserializeSeed<'de> for SizeLimit<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        self.subtract(1)?;
        deserializer.deserialize_any(self)
    }
}

macro_rules! accept_scalars {
    ($($method:ident($($scalar:ty)?)),+) => {
        $(fn $method<E: Error>(self $(, _: $scalar)?) -> Result<(), E> {
            Ok(())
        })+
    };
}

impl<'de> Visitor<'de> for SizeLimit<'_> {
    type Value = ();

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a value without a tag")
    }

    accept_scalars!(visit_unit(), visit_none(), visit_bool(bool), visit_f64(f64));
    accept_scalars!(visit_i64(i64), visit_u64(u64));

    fn visit_str<E: Error>(self, text: &str) -> Result<(), E> {
        self.subtract(text.len())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<(), A::Error> {
        while items.next_element_seed(self)?.is_some() {}
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<(), A::Error> {
        while entries.next_entry_seed(self, self)?.is_some() {}
        Ok(())
    }
}
