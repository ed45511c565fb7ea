//! Erasure-codes and hashes the blocks of a request body. Nothing here accesses a drive.

pub(crate) mod block;
pub(crate) mod buffers;
pub(crate) mod digest;
pub(crate) mod md5;
pub(crate) mod parallel;
