//! The plain bytes of a body, held until the store sums them.

use bytes::Bytes;

/// A piece is small if it is shorter than this.
const SMALL: usize = 4096;
/// How many small pieces are held as they came.
const SMALL_MAX: usize = 64;

/// Pieces in their order. Each keeps alive the whole buffer that it was read into, so a client that sends byte by byte
/// would have a buffer held for each: past a few, small ones are copied.
#[derive(Default)]
pub(super) struct Plain {
    pieces: Vec<Bytes>,
    /// How many of them came small.
    small: usize,
    /// What was copied since the last of them.
    gathered: Vec<u8>,
}

impl Plain {
    pub(super) fn push(&mut self, piece: &Bytes) {
        if piece.len() < SMALL {
            if self.small == SMALL_MAX {
                self.gathered.extend_from_slice(piece);
                return;
            }
            self.small += 1;
        }
        self.close();
        self.pieces.push(piece.clone());
    }

    /// All since it was asked last.
    pub(super) fn take(&mut self) -> Vec<Bytes> {
        self.close();
        std::mem::take(self).pieces
    }

    /// Makes a piece of what was copied.
    fn close(&mut self) {
        if !self.gathered.is_empty() {
            let gathered = std::mem::take(&mut self.gathered);
            self.pieces.push(Bytes::from(gathered));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How many of the pieces that a buffer is cut into still hold it. No byte is lost or out of place.
    fn holding(plain: &mut Plain, lens: &[usize]) -> usize {
        let whole: Bytes = (0..=250_u8).cycle().take(lens.iter().sum()).collect();
        let mut rest = whole.clone();
        for len in lens {
            plain.push(&rest.split_to(*len));
        }
        let pieces = plain.take();
        assert_eq!(pieces.concat(), whole.to_vec());
        let holds = |piece: &&Bytes| whole.as_ptr_range().contains(&piece.as_ptr());
        pieces.iter().filter(holds).count()
    }

    #[test]
    fn only_a_flood_of_small_pieces_is_copied() {
        let mut plain = Plain::default();
        let flood = [1; 1000];
        assert_eq!(holding(&mut plain, &flood), SMALL_MAX);
        assert_eq!(holding(&mut plain, &[1000, 3096]), 2);
        assert_eq!(holding(&mut plain, &[SMALL; 256]), 256);
        let mixed = [flood.as_slice(), [SMALL].as_slice(), flood.as_slice()].concat();
        assert_eq!(holding(&mut plain, &mixed), SMALL_MAX + 1);
        assert!(plain.take().is_empty());
    }
}
