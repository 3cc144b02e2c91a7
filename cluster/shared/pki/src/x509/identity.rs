//! A certificate chain with its key, as PEM and for rustls.

use base::Secret;
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};

use crate::error::PkiError;

/// A certificate chain and its key, both PEM.
#[derive(Clone, Debug)]
pub struct IssuedCertificate {
    /// The certificate, followed by the CA's.
    pub cert_pem: String,
    /// PKCS #8.
    pub key_pem: Secret,
}

/// Converts an identity to rustls' certificate chain and key.
pub(crate) fn chain_and_key(
    identity: &IssuedCertificate,
) -> Result<(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>), PkiError> {
    let pem = |what: &str| {
        let what = what.to_owned();
        move |source| PkiError::Pem { what, source }
    };
    let chain = CertificateDer::pem_slice_iter(identity.cert_pem.as_bytes())
        .collect::<Result<Vec<_>, _>>()
        .map_err(pem("certificate"))?;
    let key = PrivateKeyDer::from_pem_slice(identity.key_pem.expose().as_bytes()).map_err(pem("key"))?;
    Ok((chain, key))
}

pub fn certificate_der(pem: &str, what: &str) -> Result<CertificateDer<'static>, PkiError> {
    CertificateDer::from_pem_slice(pem.as_bytes())
        .map_err(|source| PkiError::Pem { what: what.to_owned(), source })
}
