//! PEM encoding (RFC 7468) of the keys and certificates in projected volumes. Pure.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

pub const CERTIFICATE: &str = "CERTIFICATE";
/// Bytes in a line of 64 characters.
const LINE_BYTES: usize = 48;

pub fn encode(label: &str, der: &[u8]) -> String {
    let lines: String = der.chunks(LINE_BYTES).map(|line| STANDARD.encode(line) + "\n").collect();
    format!("-----BEGIN {label}-----\n{lines}-----END {label}-----\n")
}
