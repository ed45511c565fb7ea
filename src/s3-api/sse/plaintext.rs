//! The plain bytes of a body, held until the store sums them.

use bytes::Bytes;

/// A piece is small if it is shorter than this.
const SMALL_PIECE_LEN: usize = 4096;
/// How many small pieces are held as they came.
const SMALL_PIECES_MAX: usize = 64;

/// Pieces in their order. Each keeps alive the whole buffer that it was read into, so a client that sends byte by byte
/// would have a buffer held for each: past a few, small ones are copied.
#[derive(Default)]
pub(super) struct PlaintextBuffer {
    pieces: Vec<Bytes>,
    /// How many of them came small.
    small_count: usize,
    /// What was copied since the last of them.
    copied: Vec<u8>,
}

impl PlaintextBuffer {
    pub(super) fn push(&mut self, piece: &Bytes) {
        if piece.len() < SMALL_PIECE_LEN {
            if self.small_count == SMALL_PIECES_MAX {
                self.copied.extend_from_slice(piece);
                return;
            }
            self.small_count += 1;
        }
        self.flush_copied();
        self.pieces.push(piece.clone());
    }

    /// All since it was asked last.
    pub(super) fn take(&mut self) -> Vec<Bytes> {
        self.flush_copied();
        std::mem::take(self).pieces
    }

    /// Makes a piece of what was copied.
    fn flush_copied(&mut self) {
        if !self.copied.is_empty() {
            let copied = std::mem::take(&mut self.copied);
            self.pieces.push(Bytes::from(copied));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How many of the pieces that a buffer is cut into still hold it. No byte is lost or out of place.
    fn count_uncopied(buffer: &mut PlaintextBuffer, lens: &[usize]) -> usize {
        let input: Bytes = (0..=250_u8).cycle().take(lens.iter().sum()).collect();
        let mut rest = input.clone();
        for len in lens {
            buffer.push(&rest.split_to(*len));
        }
        let pieces = buffer.take();
        assert_eq!(pieces.concat(), input.to_vec());
        let is_uncopied = |piece: &&Bytes| input.as_ptr_range().contains(&piece.as_ptr());
        pieces.iter().filter(is_uncopied).count()
    }

    #[test]
    fn only_a_flood_of_small_pieces_is_copied() {
        let mut buffer = PlaintextBuffer::default();
        let flood = [1; 1000];
        assert_eq!(count_uncopied(&mut buffer, &flood), SMALL_PIECES_MAX);
        assert_eq!(count_uncopied(&mut buffer, &[1000, 3096]), 2);
        assert_eq!(count_uncopied(&mut buffer, &[SMALL_PIECE_LEN; 256]), 256);
        let mixed = [
            flood.as_slice(),
            [SMALL_PIECE_LEN].as_slice(),
            flood.as_slice(),
        ]
        .concat();
        assert_eq!(count_uncopied(&mut buffer, &mixed), SMALL_PIECES_MAX + 1);
        assert!(buffer.take().is_empty());
    }
}
