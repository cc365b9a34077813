//! Reads streamed responses with one JSON value per line: watches and snapshots.

use http_body_util::BodyExt as _;
use hyper::body::Incoming;

use crate::http_client::NetError;

const MAX_LINE_BYTES: usize = 8 << 20;

/// An open response. Dropping it closes its connection.
pub(crate) struct Lines {
    body: Incoming,
    buffer: Vec<u8>,
}

impl Lines {
    pub(crate) fn new(body: Incoming) -> Self {
        Self { body, buffer: Vec::new() }
    }

    /// The next line, or `None` at the end. Cancel-safe: data already read stays in the buffer.
    pub(crate) async fn next(&mut self) -> Result<Option<Vec<u8>>, NetError> {
        loop {
            if let Some(end) = self.buffer.iter().position(|b| *b == b'\n') {
                return Ok(Some(self.buffer.drain(..=end).collect()));
            }
            if self.buffer.len() > MAX_LINE_BYTES {
                return Err(NetError::TooLarge);
            }
            match self.body.frame().await {
                Some(Ok(frame)) => {
                    if let Ok(data) = frame.into_data() {
                        self.buffer.extend_from_slice(&data);
                    }
                }
                // The stream must not end within a line.
                None if self.buffer.is_empty() => return Ok(None),
                Some(Err(_)) | None => return Err(NetError::Eof),
            }
        }
    }
}
