//! PEM blocks (RFC 7468) in text and in base64 byte values.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use x509_parser::certificate::X509Certificate;

use crate::formats::byte_string;

const BEGIN: &str = "-----BEGIN ";
const DASHES: &str = "-----";

/// A PEM block.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Block {
    /// For example `CERTIFICATE`.
    pub label: String,
    pub der: Vec<u8>,
}

impl Block {
    /// Parses the data as an X.509 certificate.
    pub fn certificate(&self) -> Option<X509Certificate<'_>> {
        x509_parser::parse_x509_certificate(&self.der)
            .ok()
            .filter(|(rest, _)| rest.is_empty())
            .map(|(_, parsed)| parsed)
    }
}

/// PEM data that is invalid, or that other parsers might read differently.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PemError {
    #[error("the PEM data is not text in base64")]
    NotText,
    #[error("a PEM block does not begin at the start of a line")]
    WithinLine,
    #[error("a PEM block has no end")]
    NoEnd,
    #[error("a PEM block has headers or is not base64")]
    Malformed,
    #[error("PEM block type must be CERTIFICATE REQUEST")]
    NoRequest,
    #[error("must contain exactly one PEM block")]
    SeveralBlocks,
}

/// Returns all blocks of a text, in order. Text between them is ignored.
pub fn blocks(text: &str) -> Result<Vec<Block>, PemError> {
    let mut found = Vec::new();
    let mut lines = text.lines();
    while let Some(line) = lines.next() {
        let Some(rest) = line.strip_prefix(BEGIN) else {
            if line.contains(BEGIN) {
                return Err(PemError::WithinLine);
            }
            continue;
        };
        let label = rest.trim_end().strip_suffix(DASHES).ok_or(PemError::Malformed)?;
        let end = format!("-----END {label}-----");
        let mut body = String::new();
        loop {
            match lines.next().ok_or(PemError::NoEnd)?.trim_end() {
                line if line == end => break,
                line => body.push_str(line.trim_start()),
            }
        }
        let der = STANDARD.decode(body).map_err(|_| PemError::Malformed)?;
        found.push(Block { label: label.to_owned(), der });
    }
    Ok(found)
}

/// Returns the DER data of a CertificateSigningRequest's `spec.request`. Validation, approval and signing all use
/// this function, so that they decide on the same request.
pub fn signing_request(spec_request: &str) -> Result<Vec<u8>, PemError> {
    match <[Block; 1]>::try_from(encoded(spec_request)?) {
        Ok([block]) if block.label == "CERTIFICATE REQUEST" => Ok(block.der),
        Err(blocks) if blocks.len() > 1 => Err(PemError::SeveralBlocks),
        _ => Err(PemError::NoRequest),
    }
}

/// Returns all PEM blocks of a base64 byte value.
pub fn encoded(value: &str) -> Result<Vec<Block>, PemError> {
    let bytes = byte_string::decode(value).map_err(|_| PemError::NotText)?;
    blocks(std::str::from_utf8(&bytes).map_err(|_| PemError::NotText)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn block(label: &str, body: &str) -> String {
        format!("-----BEGIN {label}-----\n{body}\n-----END {label}-----\n")
    }

    #[test]
    fn signing_requests_have_a_single_block() {
        let request = block("CERTIFICATE REQUEST", "YWJj\nZGVm");
        let table = [
            (request.clone(), Ok(b"abcdef".to_vec())),
            (request.replace('\n', "\r\n"), Ok(b"abcdef".to_vec())),
            // `openssl req -text` writes a readable form before the block.
            (format!("Certificate Request:\n    Data:\n{request}\n"), Ok(b"abcdef".to_vec())),
            (String::new(), Err(PemError::NoRequest)),
            ("hello".to_owned(), Err(PemError::NoRequest)),
            (block("NEW CERTIFICATE REQUEST", "YWJj"), Err(PemError::NoRequest)),
            (block("CERTIFICATE", "YWJj"), Err(PemError::NoRequest)),
            (format!("{request}{request}"), Err(PemError::SeveralBlocks)),
            (format!("{}{request}", block("CERTIFICATE", "YWJj")), Err(PemError::SeveralBlocks)),
            (format!("x {request}"), Err(PemError::WithinLine)),
            (request.replace("-----END", ""), Err(PemError::NoEnd)),
            (block("CERTIFICATE REQUEST", "Proc-Type: 4,ENCRYPTED\n\nYWJj"), Err(PemError::Malformed)),
        ];
        for (text, expected) in table {
            assert_eq!(signing_request(&STANDARD.encode(&text)), expected, "{text}");
        }
        assert_eq!(signing_request("%"), Err(PemError::NotText));
    }
}
