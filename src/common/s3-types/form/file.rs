//! The file part of a POST form. A form does not declare the file's size, but the store needs it in
//! advance, so it is inferred.

use bytes::Bytes;
use memchr::memmem::find;

use super::Form;
use crate::error::{ErrorCode, S3Error};

/// Extracts the file from the rest of a form's body, and checks that it has the inferred size.
pub struct FormFile {
    delimiter: Vec<u8>,
    size: u64,
    /// Bytes consumed since the start of the file.
    consumed: u64,
    /// The last bytes consumed, which may hold the start of a delimiter.
    window: Vec<u8>,
    is_complete: bool,
}

impl FormFile {
    /// Creates an extractor for the remaining `rest_len` bytes of a body, which start with
    /// `buffered`. Unless the file ends within `buffered`, it is assumed to be the last field.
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

    /// Returns the file's size in bytes.
    pub fn size(&self) -> u64 {
        self.size
    }

    /// Returns the file bytes in the next piece of the body, possibly none.
    ///
    /// # Errors
    ///
    /// `MalformedPOSTRequest` if the file does not end at the inferred size.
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

    /// Checks at the end of the body that the file was complete.
    ///
    /// # Errors
    ///
    /// `MalformedPOSTRequest` if its closing delimiter is missing.
    pub fn finish(&self) -> Result<(), S3Error> {
        if self.is_complete {
            Ok(())
        } else {
            Err(ErrorCode::MalformedPOSTRequest.into())
        }
    }
}
