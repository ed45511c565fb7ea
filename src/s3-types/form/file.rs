//! The file of a form. Nothing says how long it is, which the store must know before its first byte.

use bytes::Bytes;
use memchr::memmem::find;

use super::Form;
use crate::error::{ErrorCode, S3Error};

/// Cuts the file out of what follows the fields, and checks that it ends where it was expected to.
pub struct FormFile {
    delimiter: Vec<u8>,
    size: u64,
    /// Bytes since the file began.
    consumed: u64,
    /// The last of them, in which a delimiter may have begun.
    window: Vec<u8>,
    is_complete: bool,
}

impl FormFile {
    /// Of `rest_len` bytes that begin with `ahead`. Unless the file ends within that, it is expected to be the last field.
    pub fn new(form: &Form, buffered: &[u8], rest_len: u64) -> Self {
        let closing_len = form.delimiter.len() + "--\r\n".len();
        let found = find(buffered, &form.delimiter).map(|at| at as u64);
        Self {
            delimiter: form.delimiter.clone(),
            size: found.unwrap_or(rest_len.saturating_sub(closing_len as u64)),
            consumed: 0,
            window: Vec::new(),
            is_complete: false,
        }
    }

    /// How long the file is.
    pub fn size(&self) -> u64 {
        self.size
    }

    /// What the file has of the next piece of the body; perhaps nothing.
    pub fn take(&mut self, mut piece: Bytes) -> Result<Bytes, S3Error> {
        if self.is_complete {
            return Ok(Bytes::new());
        }
        let left = self.size.saturating_sub(self.consumed);
        let window_offset = self.consumed - self.window.len() as u64;
        self.consumed += piece.len() as u64;
        self.window.extend_from_slice(&piece);
        match find(&self.window, &self.delimiter) {
            Some(at) if window_offset + at as u64 == self.size => self.is_complete = true,
            Some(_) => {
                let reason = "A large file must be the last field of its form, and the form must end with a line break.";
                return Err(S3Error::new(ErrorCode::MalformedPOSTRequest, reason));
            }
            None => {}
        }
        self.window
            .drain(..self.window.len().saturating_sub(self.delimiter.len()));
        piece.truncate(usize::try_from(left).unwrap_or(usize::MAX));
        Ok(piece)
    }

    /// The body is over.
    pub fn finish(&self) -> Result<(), S3Error> {
        match self.is_complete {
            true => Ok(()),
            false => Err(ErrorCode::MalformedPOSTRequest.into()),
        }
    }
}
