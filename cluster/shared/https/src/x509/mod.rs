//! Verification of certificates by the rules of Go's `crypto/x509`, which Kubernetes and its ecosystem follow. rustls' own
//! verifier refuses certificates that `openssl` makes by default, and does not check the validity or constraints of a trusted CA.
//!
//! - `roots`: trusted CAs; `chain`: finds a valid path to one; `names`: host names and name constraints
//! - `policies`: certificate policies; `signature`: algorithms
//!
//! Stricter than Go: an empty key usage of a CA, an empty extended key usage, and more than 250,000 pairs of a name and a
//! name constraint are refused.
//! More lenient than Go: the serial number, the authority information access and the leaf's own key are not examined.

mod chain;
mod names;
mod policies;
mod roots;
mod signature;
#[cfg(test)]
mod tests;

pub use chain::{Usage, verify_dates};
pub use names::verify_name;
pub use roots::Roots;
pub use signature::verify_signature;
pub(crate) use signature::{P521, SCHEMES, verify_handshake};

use rustls::CertificateError;
use x509_parser::certificate::X509Certificate;

/// Parses a certificate without trailing bytes.
pub(crate) fn parse(der: &[u8]) -> Result<X509Certificate<'_>, CertificateError> {
    match x509_parser::parse_x509_certificate(der) {
        Ok(([], certificate)) => Ok(certificate),
        _ => Err(CertificateError::BadEncoding),
    }
}

/// Returns an error for which rustls has no variant.
fn refusal(reason: &'static str) -> CertificateError {
    let reason: Box<dyn std::error::Error + Send + Sync> = reason.into();
    CertificateError::Other(rustls::OtherError(reason.into()))
}
