//! Buffers a body's plaintext until the store has hashed it.

use bytes::Bytes;

/// A piece is small if it is shorter than this.
const SMALL_PIECE_LEN: usize = 4096;
/// Maximum number of small pieces that are retained without copying.
const SMALL_PIECES_MAX: usize = 64;

/// Plaintext pieces, in order.
///
/// Each piece keeps its entire read buffer alive, so a client that sends single bytes could pin one
/// buffer per byte. Beyond a limit, small pieces are therefore copied.
#[derive(Default)]
pub(super) struct PlaintextBuffer {
    pieces: Vec<Bytes>,
    /// The number of small pieces retained without copying.
    small_count: usize,
    /// Copied bytes that follow the last entry of `pieces`.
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

    /// Takes all pieces pushed since the last call.
    pub(super) fn take(&mut self) -> Vec<Bytes> {
        self.flush_copied();
        std::mem::take(self).pieces
    }

    /// Appends the copied bytes as one piece.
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

    /// Pushes pieces of these lengths, checks that the data is preserved, and returns how many
    /// still share the input buffer.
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
