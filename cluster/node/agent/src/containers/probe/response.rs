//! Reads responses to probes and hooks. Health endpoints are often hand-written, so this accepts all that a kubelet
//! accepts in HTTP/1: spaces in header names, folded headers, any number of headers. hyper has no such mode.

use std::io;

use futures::TryStreamExt;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, BufReader, Take};
use tokio_util::io::StreamReader;

/// Part of a body that is read, in bytes.
const MAX_BODY: u64 = 10 << 10;
/// Size limit of everything that is read from a connection, in bytes.
const MAX_TOTAL: u64 = 1 << 20;

/// Failure to read a response. The messages are those of a kubelet.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    #[error("malformed {0} {1:?}")]
    Malformed(&'static str, String),
    #[error("unexpected EOF")]
    Incomplete,
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Response whose body has not been read yet.
pub struct Response {
    pub status: u16,
    pub location: Option<String>,
    length: Option<u64>,
    is_chunked: bool,
    input: BufReader<Take<Box<dyn AsyncRead + Unpin + Send>>>,
}

impl Response {
    /// Reads the status and the headers. Informational responses are skipped.
    pub async fn read(input: Box<dyn AsyncRead + Unpin + Send>) -> Result<Response, ReadError> {
        let mut input = BufReader::new(input.take(MAX_TOTAL));
        loop {
            let mut response = Response { status: 0, location: None, length: None, is_chunked: false, input };
            response.read_head().await?;
            if !matches!(response.status, 100 | 102..200) {
                return Ok(response);
            }
            input = response.input;
        }
    }

    /// Converts a response of HTTP/2.
    pub fn from_http2(response: http::Response<Incoming>) -> Response {
        let (head, body) = response.into_parts();
        let location = head.headers.get(http::header::LOCATION).filter(|value| !value.is_empty());
        let body: Box<dyn AsyncRead + Unpin + Send> =
            Box::new(StreamReader::new(body.into_data_stream().map_err(io::Error::other)));
        Response {
            status: head.status.as_u16(),
            location: location.map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned()),
            length: None,
            is_chunked: false,
            input: BufReader::new(body.take(MAX_TOTAL)),
        }
    }

    /// Reads the start of the body.
    pub async fn body(mut self) -> Result<String, ReadError> {
        let mut body = Vec::new();
        match (self.status, self.length) {
            (101 | 204 | 304, _) => {}
            _ if self.is_chunked => self.read_chunks(&mut body).await?,
            (_, Some(length)) => self.read_part(length, &mut body).await?,
            (_, None) => match self.read_part(MAX_BODY, &mut body).await {
                Err(ReadError::Incomplete) => {}
                // Many servers end the body with a reset, or without closing TLS.
                Err(ReadError::Io(error)) => tracing::debug!(%error, "response to a probe ended abruptly"),
                other => other?,
            },
        }
        Ok(String::from_utf8_lossy(&body).into_owned())
    }

    async fn read_head(&mut self) -> Result<(), ReadError> {
        let mut first = String::new();
        while first.is_empty() {
            first = self.line().await?;
        }
        self.status = status(&first).ok_or(ReadError::Malformed("HTTP response", first))?;
        loop {
            let line = self.line().await?;
            if line.is_empty() {
                return Ok(());
            }
            self.add_header(&line).ok_or(ReadError::Malformed("MIME header line:", line))?;
        }
    }

    /// Returns `None` if the line is malformed.
    fn add_header(&mut self, line: &str) -> Option<()> {
        if line.bytes().any(|byte| byte.is_ascii_control() && byte != b'\t') {
            return None;
        }
        if line.starts_with([' ', '\t']) {
            return Some(());
        }
        let (name, value) = line.split_once(':')?;
        let name: http::HeaderName = name.replace(' ', "_").parse().ok()?;
        let value = value.trim();
        match name.as_str() {
            "location" if self.location.is_none() && !value.is_empty() => {
                self.location = Some(value.to_owned())
            }
            "content-length" => self.length = Some(value.split(',').next()?.parse().ok()?),
            "transfer-encoding" => self.is_chunked = value.to_ascii_lowercase().ends_with("chunked"),
            _ => {}
        }
        Some(())
    }

    async fn read_chunks(&mut self, body: &mut Vec<u8>) -> Result<(), ReadError> {
        loop {
            let line = self.line().await?;
            let length = u64::from_str_radix(line.split(';').next().unwrap_or_default().trim(), 16);
            let length = length.map_err(|_| ReadError::Malformed("chunk length", line))?;
            self.read_part(length, body).await?;
            if length == 0 || body.len() as u64 == MAX_BODY {
                return Ok(());
            }
            self.line().await?;
        }
    }

    /// Appends `length` bytes, as far as the body has room.
    async fn read_part(&mut self, length: u64, body: &mut Vec<u8>) -> Result<(), ReadError> {
        let wanted = length.min(MAX_BODY - body.len() as u64);
        let read = (&mut self.input).take(wanted).read_to_end(body).await?;
        if read as u64 == wanted { Ok(()) } else { Err(ReadError::Incomplete) }
    }

    async fn line(&mut self) -> Result<String, ReadError> {
        let mut line = Vec::new();
        self.input.read_until(b'\n', &mut line).await?;
        let line = line.strip_suffix(b"\n").ok_or(ReadError::Incomplete)?;
        Ok(String::from_utf8_lossy(line.strip_suffix(b"\r").unwrap_or(line)).into_owned())
    }
}

fn status(line: &str) -> Option<u16> {
    let (version, rest) = line.strip_prefix("HTTP/")?.split_once(' ')?;
    let is_version = matches!(version.as_bytes(), [b'0'..=b'9', b'.', b'0'..=b'9']);
    rest.split_whitespace().next().filter(|code| is_version && code.len() == 3)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn body_of(text: String) -> Result<String, ReadError> {
        Response::read(Box::new(io::Cursor::new(text))).await?.body().await
    }

    #[tokio::test]
    async fn responses_are_accepted_as_by_a_kubelet() {
        let many = format!("200 OK\r\n{}\r\nok", "A: b\r\n".repeat(500));
        for (text, expected) in [
            ("200\n\nok", Some("ok")),
            ("  200 OK\r\nA b : c\r\n d\r\n\r\nok", Some("ok")),
            (many.as_str(), Some("ok")),
            ("103 Hints\r\n\r\nHTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nokay", Some("ok")),
            ("200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1;a\r\no\r\n1\r\nk\r\n0\r\n\r\n", Some("ok")),
            ("204 None\r\nContent-Length: 2\r\n\r\n", Some("")),
            ("200 OK\r\nContent-Length: 3\r\n\r\nok", None),
            ("200 OK\r\nA: \x01\r\n\r\n", None),
            ("200 OK\r\nno colon\r\n\r\n", None),
            ("200 OK\r\n", None),
            ("20 OK\r\n\r\n", None),
        ] {
            let body = body_of(format!("HTTP/1.1 {text}")).await;
            assert_eq!(body.ok().as_deref(), expected, "{text}");
        }
    }
}
