//! Matrices over GF(2^8), at most 16 × 16, on the stack.

use types::Geometry;

use crate::galois::{invert as invert_element, multiply as multiply_elements, power};

const DIMENSION_MAX: usize = Geometry::DRIVES_MAX;

/// The coefficients of one output, one for each input; zero beyond the inputs.
pub(crate) type MatrixRow = [u8; DIMENSION_MAX];

/// A matrix of at most 16 × 16 elements. The caller tracks the dimensions in use.
pub(crate) type Matrix = [MatrixRow; DIMENSION_MAX];

/// The zero matrix.
pub(crate) const ZERO: Matrix = [[0; DIMENSION_MAX]; DIMENSION_MAX];

/// The N × k matrix that maps data to all shards: the Vandermonde matrix `V[r][c] = r^c`, times
/// the inverse of its top k × k block. The top is therefore the identity and data shards are the
/// data. The same as reed-solomon-erasure's and klauspost's default.
pub(crate) fn encoding_matrix(geometry: Geometry) -> Matrix {
    let size = geometry.data();
    let mut vandermonde = ZERO;
    for (row, element) in vandermonde.iter_mut().zip(0u8..).take(geometry.drives()) {
        for (column, cell) in row.iter_mut().enumerate().take(size) {
            *cell = power(element, column);
        }
    }
    let top = invert(&vandermonde, size)
        .expect("the rows of a Vandermonde matrix over distinct elements are independent");
    multiply(&vandermonde, &top, size)
}

/// Returns `left · right`, with inner dimension `size`.
fn multiply(left: &Matrix, right: &Matrix, size: usize) -> Matrix {
    left.map(|row| multiply_row(&row, right, size))
}

/// Returns `row · right`, with inner dimension `size`.
pub(crate) fn multiply_row(row: &MatrixRow, right: &Matrix, size: usize) -> MatrixRow {
    let mut product = [0; DIMENSION_MAX];
    for (coefficient, addend) in row.iter().zip(right).take(size) {
        add_scaled(&mut product, *coefficient, addend);
    }
    product
}

/// Inverts the top left `size` × `size` block by Gauss-Jordan elimination. Returns `None` if it is
/// singular.
pub(crate) fn invert(matrix: &Matrix, size: usize) -> Option<Matrix> {
    let mut work = *matrix;
    let mut inverse = ZERO;
    for (index, row) in inverse.iter_mut().enumerate() {
        row[index] = 1;
    }
    for pivot in 0..size {
        let found = (pivot..size).find(|row| work[*row][pivot] != 0)?;
        work.swap(pivot, found);
        inverse.swap(pivot, found);
        let scale = invert_element(work[pivot][pivot])?;
        scale_row(&mut work[pivot], scale);
        scale_row(&mut inverse[pivot], scale);
        let pivot_work = work[pivot];
        let pivot_inverse = inverse[pivot];
        for row in (0..size).filter(|row| *row != pivot) {
            let factor = work[row][pivot];
            add_scaled(&mut work[row], factor, &pivot_work);
            add_scaled(&mut inverse[row], factor, &pivot_inverse);
        }
    }
    Some(inverse)
}

fn scale_row(row: &mut MatrixRow, factor: u8) {
    if factor == 1 {
        return;
    }
    for cell in row {
        *cell = multiply_elements(*cell, factor);
    }
}

fn add_scaled(out: &mut MatrixRow, factor: u8, addend: &MatrixRow) {
    if factor == 0 {
        return; // The common case, since available data shards have identity rows.
    }
    for (cell, other) in out.iter_mut().zip(addend) {
        *cell ^= multiply_elements(factor, *other);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn singular_matrix_has_no_inverse() {
        let mut twice = ZERO;
        twice[0] = [3; DIMENSION_MAX];
        twice[1] = [3; DIMENSION_MAX];
        assert!(invert(&twice, 2).is_none());
        assert!(invert(&ZERO, 1).is_none());
    }

    #[test]
    fn product_with_inverse_is_identity() {
        let geometry = Geometry::new(8, 8).unwrap();
        let all = encoding_matrix(geometry);
        let mut parity = ZERO;
        parity[..8].copy_from_slice(&all[8..]);
        let inverse = invert(&parity, 8).unwrap();
        let product = multiply(&parity, &inverse, 8);
        for (r, row) in product.iter().enumerate().take(8) {
            for (c, cell) in row.iter().enumerate().take(8) {
                assert_eq!(*cell, u8::from(r == c));
            }
        }
    }

    #[test]
    fn encoding_is_systematic() {
        for (k, m) in [(1, 0), (1, 2), (12, 4), (8, 8), (16, 0)] {
            let matrix = encoding_matrix(Geometry::new(k, m).unwrap());
            for (r, row) in matrix.iter().enumerate().take(usize::from(k)) {
                for (c, cell) in row.iter().enumerate() {
                    assert_eq!(*cell, u8::from(r == c), "{k}+{m}");
                }
            }
        }
    }
}
