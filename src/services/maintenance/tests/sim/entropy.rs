//! Replaces operating system randomness with a per-thread seeded stream.
//!
//! All randomness in the code under test and its dependencies (data IDs, hash keys, polling order)
//! comes from two libc functions. Overriding them makes runs reproducible without test hooks in
//! production code. Unseeded threads get real randomness.

#![expect(unsafe_code, reason = "overrides libc functions")]

use std::cell::Cell;
use std::ffi::{c_long, c_uint, c_void};
use std::sync::atomic::{AtomicPtr, Ordering};

thread_local! {
    static SEED: Cell<Option<u64>> = const { Cell::new(None) };
}

/// Seeds the current thread, which must not have consumed any randomness yet.
pub(crate) fn seed(seed: u64) {
    SEED.set(Some(seed));
}

/// Overrides libc's `getrandom`.
#[unsafe(no_mangle)]
extern "C" fn getrandom(buffer: *mut c_void, len: usize, flags: c_uint) -> isize {
    let Some(mut seed) = SEED.get() else {
        // SAFETY: the arguments are forwarded unchanged, and the caller upholds their contract.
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

/// Overrides libc's `syscall`, which some crates use to call `getrandom`. On x86-64 and AArch64
/// Linux, variadic arguments are passed like fixed ones.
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
    // A lock cannot be used here, because its futex call would re-enter this function.
    static REAL: AtomicPtr<c_void> = AtomicPtr::new(std::ptr::null_mut());
    if call == libc::SYS_getrandom && SEED.get().is_some() {
        return getrandom(a, b, 0);
    }
    let mut real = REAL.load(Ordering::Relaxed);
    if real.is_null() {
        // SAFETY: the symbol name is NUL-terminated.
        real = unsafe { libc::dlsym(libc::RTLD_NEXT, c"syscall".as_ptr()) };
        REAL.store(real, Ordering::Relaxed);
    }
    // SAFETY: libc exports `syscall` with this signature.
    let real: unsafe extern "C" fn(c_long, ...) -> isize = unsafe { std::mem::transmute(real) };
    // SAFETY: the arguments are forwarded unchanged, and the caller upholds their contract.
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
