//! The randomness of a thread, as the operating system would give it, from a seed.
//!
//! Whatever the rooms and their crates draw (names of data, hash keys, the order in which tasks are
//! looked at) comes from two functions of the C library. This program has its own, so that a seed repeats
//! a world to the last message and the rooms need no seam for it. Threads without a seed get what
//! the system gives.

#![expect(unsafe_code, reason = "it stands in for a function of the C library")]

use std::cell::Cell;
use std::ffi::{c_long, c_uint, c_void};
use std::sync::atomic::{AtomicPtr, Ordering};

thread_local! {
    static SEED: Cell<Option<u64>> = const { Cell::new(None) };
}

/// From now on this thread's randomness comes from a seed. For a thread that has drawn nothing yet.
pub(crate) fn seed(seed: u64) {
    SEED.set(Some(seed));
}

/// What the C library calls so.
#[unsafe(no_mangle)]
extern "C" fn getrandom(buffer: *mut c_void, len: usize, flags: c_uint) -> isize {
    let Some(mut seed) = SEED.get() else {
        // SAFETY: the arguments are the caller's, who keeps the system call's contract.
        let got = unsafe { libc::syscall(libc::SYS_getrandom, buffer, len, flags) };
        return isize::try_from(got).unwrap_or(-1);
    };
    if len == 0 {
        return 0;
    }
    // SAFETY: by the function's contract the buffer holds `len` bytes that may be written.
    let bytes = unsafe { std::slice::from_raw_parts_mut(buffer.cast::<u8>(), len) };
    for byte in bytes {
        seed = seed
            .wrapping_mul(0x5851_f42d_4c95_7f2d)
            .wrapping_add(0x1405_7b7e_f767_814f);
        *byte = seed.to_le_bytes()[7];
    }
    SEED.set(Some(seed));
    isize::try_from(len).unwrap_or(isize::MAX)
}

/// Likewise: some crates ask the kernel for randomness by number. On x86-64 and AArch64 Linux passes variable arguments
/// as it does fixed ones.
#[unsafe(no_mangle)]
extern "C" fn syscall(
    call: c_long,
    a: *mut c_void,
    b: usize,
    c: usize,
    d: usize,
    e: usize,
    f: usize,
) -> isize {
    // No lock: that would come here to wait.
    static REAL: AtomicPtr<c_void> = AtomicPtr::new(std::ptr::null_mut());
    if call == libc::SYS_getrandom && SEED.get().is_some() {
        return getrandom(a, b, 0);
    }
    let mut real = REAL.load(Ordering::Relaxed);
    if real.is_null() {
        // SAFETY: the name ends with a zero.
        real = unsafe { libc::dlsym(libc::RTLD_NEXT, c"syscall".as_ptr()) };
        REAL.store(real, Ordering::Relaxed);
    }
    // SAFETY: the C library has this function, and so it is declared.
    let real: unsafe extern "C" fn(c_long, ...) -> isize = unsafe { std::mem::transmute(real) };
    // SAFETY: the arguments are the caller's, who keeps the system call's contract.
    unsafe { real(call, a, b, c, d, e, f) }
}

#[test]
fn seed_determines_thread_randomness() {
    let draw = |seeded| {
        let drawn = std::thread::spawn(move || {
            if let Some(seeded) = seeded {
                seed(seeded);
            }
            let keys = std::hash::BuildHasher::hash_one(&std::hash::RandomState::new(), 1);
            (getrandom::u64().unwrap(), keys)
        });
        drawn.join().unwrap()
    };
    assert_eq!(draw(Some(1)), draw(Some(1)));
    assert_ne!(draw(Some(1)), draw(Some(2)));
    assert_ne!(draw(None), draw(None));
}
