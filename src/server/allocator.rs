//! Where memory comes from: jemalloc, since a request takes some hundred small pieces, in whichever thread it is at the time.
//!
//! Small pieces are wiped when they are given back, and all that served a call to a key server. Keys pass through buffers of
//! hyper, rustls and parsers, which wipe nothing and cannot be told to (decision 0022). This file holds `unsafe` because no
//! allocator can be written without it.
#![allow(unsafe_code)]

use std::alloc::{GlobalAlloc, Layout};

use tikv_jemallocator::Jemalloc;

/// Pieces from this size on stay as they are: the records of TLS, and what holds the bytes of objects.
const ZEROIZE_SIZE_LIMIT: usize = 16 << 10;

fn may_hold_keys(layout: Layout) -> bool {
    layout.size() < ZEROIZE_SIZE_LIMIT || kms::is_handling_keys()
}

/// An allocator that wipes what may hold keys before it gives it to the one below.
pub struct ZeroizingAllocator<A = Jemalloc>(A);

impl ZeroizingAllocator {
    /// The one of the binary.
    pub const ALLOCATOR: Self = Self(Jemalloc);
}

// SAFETY: all memory is that of the allocator below, and is given back to it with the layout that it was taken with.
unsafe impl<A: GlobalAlloc> GlobalAlloc for ZeroizingAllocator<A> {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: as the caller promises.
        unsafe { self.0.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: as the caller promises.
        unsafe { self.0.alloc_zeroed(layout) }
    }

    unsafe fn dealloc(&self, ptr: *mut u8, layout: Layout) {
        if may_hold_keys(layout) {
            // SAFETY: the piece has that size, and is the caller's until it is given back.
            unsafe { ptr.write_bytes(0, layout.size()) };
            std::hint::black_box(ptr);
        }
        // SAFETY: as the caller promises.
        unsafe { self.0.dealloc(ptr, layout) }
    }

    unsafe fn realloc(&self, ptr: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // SAFETY: the caller promises that `size` makes a layout with that alignment. The new piece is another one than the
        // old, and both hold what is copied.
        unsafe {
            if !may_hold_keys(layout) {
                return self.0.realloc(ptr, layout, size);
            }
            let new = self.alloc(Layout::from_size_align_unchecked(size, layout.align()));
            if !new.is_null() {
                new.copy_from_nonoverlapping(ptr, layout.size().min(size));
                self.dealloc(ptr, layout);
            }
            new
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::slice::from_raw_parts;

    use super::*;

    /// Notes what it gets back.
    #[derive(Default)]
    struct RecordingAllocator(RefCell<Vec<Vec<u8>>>);

    // SAFETY: all memory is jemalloc's; the test writes each piece before it gives it back.
    unsafe impl GlobalAlloc for RecordingAllocator {
        unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
            // SAFETY: as the caller promises.
            unsafe { Jemalloc.alloc_zeroed(layout) }
        }

        unsafe fn dealloc(&self, ptr: *mut u8, layout: Layout) {
            // SAFETY: as the caller promises.
            unsafe {
                let bytes = from_raw_parts(ptr, layout.size()).to_vec();
                self.0.borrow_mut().push(bytes);
                Jemalloc.dealloc(ptr, layout);
            }
        }
    }

    #[test]
    fn zeroes_small_allocation_on_grow_shrink_and_free() {
        let allocator = ZeroizingAllocator(RecordingAllocator::default());
        let layout = |size| Layout::from_size_align(size, 64).unwrap();
        // SAFETY: each piece is used within its size, and given back once.
        unsafe {
            let ptr = allocator.alloc(layout(100));
            ptr.write_bytes(7, 100);
            let ptr = allocator.realloc(ptr, layout(100), 300);
            assert_eq!(from_raw_parts(ptr, 100), [7; 100]);
            let ptr = allocator.realloc(ptr, layout(300), 10);
            assert_eq!(
                (from_raw_parts(ptr, 10), ptr.addr() % 64),
                (&[7; 10][..], 0)
            );
            allocator.dealloc(ptr, layout(10));
        }
        assert_eq!(
            allocator.0.0.take(),
            [100, 300, 10].map(|size| vec![0; size])
        );
    }
}
