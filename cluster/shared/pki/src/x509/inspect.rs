//! Metadata of certificates, for monitoring their expiration.

use jiff::Timestamp;
use rustls_pki_types::CertificateDer;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use x509_parser::prelude::{FromDer, X509Certificate};

use super::identity::certificate_der;
use crate::error::PkiError;

/// A certificate in use.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct CertificateInfo {
    /// Purpose.
    pub usage: String,
    /// Common name of the subject.
    pub subject: String,
    /// Common name of the issuer.
    pub issuer: String,
    /// Start of validity.
    pub not_before: Timestamp,
    /// End of validity.
    pub not_after: Timestamp,
    /// SHA-256 of the DER, hex.
    pub fingerprint: String,
}

/// Describes the first certificate of a PEM text.
///
/// # Errors
/// It is not a certificate.
pub fn describe(usage: &str, pem: &str) -> Result<CertificateInfo, PkiError> {
    describe_der(usage, &certificate_der(pem, usage)?)
}

pub(crate) fn describe_der(usage: &str, der: &CertificateDer<'_>) -> Result<CertificateInfo, PkiError> {
    let (_, parsed) = X509Certificate::from_der(der)
        .map_err(|_| PkiError::Authority(format!("{usage}: no X.509 certificate")))?;
    let name = |name: &x509_parser::x509::X509Name<'_>| {
        let common = name.iter_common_name().find_map(|n| n.as_str().ok());
        common.map_or_else(|| name.to_string(), str::to_owned)
    };
    let at = |seconds: i64| Timestamp::from_second(seconds).unwrap_or(Timestamp::MAX);
    Ok(CertificateInfo {
        usage: usage.to_owned(),
        subject: name(parsed.subject()),
        issuer: name(parsed.issuer()),
        not_before: at(parsed.validity().not_before.timestamp()),
        not_after: at(parsed.validity().not_after.timestamp()),
        fingerprint: hex::encode(Sha256::digest(der)),
    })
}

/// Returns the end of validity of the first certificate of a PEM text.
pub fn not_after(pem: &str) -> Result<Timestamp, PkiError> {
    Ok(describe("", pem)?.not_after)
}
