//! Reader for streaming responses in newline-delimited JSON.

use bytes::BytesMut;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use serde_json::Value;

use crate::client::root_cause;
use crate::error::Error;

/// Maximum line length in bytes.
const MAX_LINE_LEN: usize = 16 << 20;

/// A response body with one JSON value per line.
pub struct JsonLines {
    url: String,
    body: Incoming,
    buffer: BytesMut,
}

impl JsonLines {
    pub(crate) fn new(url: String, body: Incoming) -> Self {
        Self {
            url,
            body,
            buffer: BytesMut::new(),
        }
    }

    /// Returns the next value, or `None` when the server ends the response.
    pub async fn next(&mut self) -> Result<Option<Value>, Error> {
        loop {
            while let Some(end) = self.buffer.iter().position(|byte| *byte == b'\n') {
                let line = self.buffer.split_to(end + 1);
                // Blank lines are keep-alives.
                if !line.trim_ascii().is_empty() {
                    let line = serde_json::from_slice(&line);
                    return line
                        .map(Some)
                        .map_err(|_| Error::InvalidResponse(self.url.clone()));
                }
            }
            if self.buffer.len() > MAX_LINE_LEN {
                return Err(Error::InvalidResponse(self.url.clone()));
            }
            match self.body.frame().await {
                None => return Ok(None),
                Some(Ok(frame)) => {
                    if let Ok(data) = frame.into_data() {
                        self.buffer.extend_from_slice(&data);
                    }
                }
                Some(Err(error)) => {
                    return Err(Error::Unreachable {
                        url: self.url.clone(),
                        reason: root_cause(&error),
                    });
                }
            }
        }
    }
}
