//! CAs of one purpose: the first one issues certificates, all are trusted.
//!
//! During a rotation there are two. Certificates of the new CA are sent together with a cross-certificate: the new
//! CA's certificate, signed by the old one. Clients that only trust the old CA (kubeconfigs, pods that read their
//! bundle long ago) continue to work until the old CA is removed.

use rcgen::{Issuer, KeyPair, PublicKeyData};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use sha2::{Digest, Sha256};
use x509_parser::prelude::{FromDer, X509Certificate};

use super::error::PkiError;
use super::x509::identity::certificate_der;
use super::x509::templates;

/// A CA: certificate and key.
pub struct Authority {
    pem: String,
    der: CertificateDer<'static>,
    key: KeyPair,
    key_pem: String,
    common_name: String,
    /// SHA-256 of the certificate, hex.
    fingerprint: String,
}

impl Authority {
    /// Creates a self-signed CA.
    pub(super) fn create(common_name: &str) -> Result<Self, PkiError> {
        let (pem, key_pem) = templates::new_ca(common_name)?;
        let key = parse_key(&key_pem, common_name)?;
        Self::new(&pem, key)
    }

    fn new(pem: &str, key: KeyPair) -> Result<Self, PkiError> {
        let der = certificate_der(pem, "CA certificate")?;
        let (_, parsed) = X509Certificate::from_der(&der)
            .map_err(|_| PkiError::Authority("it is no X.509 certificate".to_owned()))?;
        if parsed.public_key().raw != key.subject_public_key_info() {
            return Err(PkiError::Authority("its key is another certificate's".to_owned()));
        }
        let common_name =
            parsed.subject().iter_common_name().find_map(|n| n.as_str().ok()).unwrap_or_default().to_owned();
        let fingerprint = hex::encode(Sha256::digest(&der));
        let pem = https::pem("CERTIFICATE", &der);
        Ok(Self { pem, der, key_pem: key.serialize_pem(), key, common_name, fingerprint })
    }

    pub fn der(&self) -> &CertificateDer<'static> {
        &self.der
    }

    pub fn key(&self) -> &KeyPair {
        &self.key
    }

    pub fn pem(&self) -> &str {
        &self.pem
    }

    pub fn key_pem(&self) -> &str {
        &self.key_pem
    }

    pub fn fingerprint(&self) -> &str {
        &self.fingerprint
    }

    pub(super) fn issuer(&self) -> Result<Issuer<'static, &KeyPair>, PkiError> {
        Issuer::from_ca_cert_pem(&self.pem, &self.key)
            .map_err(|source| PkiError::Certificate { what: self.common_name.clone(), source })
    }
}

/// All CAs of one purpose.
pub struct Authorities {
    list: Vec<Authority>,
    /// PEM of the issuing CA's certificates that the other CAs have signed.
    cross_certificates: String,
}

impl Authorities {
    /// The first CA of the list issues certificates.
    pub(super) fn new(list: Vec<Authority>) -> Result<Self, PkiError> {
        let Some((issuing, others)) = list.split_first() else {
            return Err(PkiError::Authority("there is none".to_owned()));
        };
        let mut cross_certificates = String::new();
        for other in others {
            cross_certificates +=
                &templates::cross_certificate(&issuing.common_name, &issuing.key, &other.issuer()?)?;
        }
        Ok(Self { list, cross_certificates })
    }

    /// Parses the certificates of one file, in order, and the keys of another, in any order. A key without a
    /// certificate is left over from an interrupted change and is ignored.
    pub(super) fn parse(certificates: &str, keys: &str, what: &str) -> Result<Self, PkiError> {
        let pem = |source| PkiError::Pem { what: what.to_owned(), source };
        let mut found = Vec::new();
        for key in PrivateKeyDer::pem_slice_iter(keys.as_bytes()) {
            let key = key.map_err(pem)?;
            found.push(
                KeyPair::try_from(&key)
                    .map_err(|source| PkiError::Certificate { what: what.to_owned(), source })?,
            );
        }
        let mut list = Vec::new();
        for der in CertificateDer::pem_slice_iter(certificates.as_bytes()) {
            let der = der.map_err(pem)?;
            let (_, parsed) = X509Certificate::from_der(&der)
                .map_err(|_| PkiError::Authority(format!("{what} contains an invalid X.509 certificate")))?;
            let is_its = |key: &KeyPair| key.subject_public_key_info() == parsed.public_key().raw;
            let position = found.iter().position(is_its).ok_or_else(|| {
                PkiError::Authority(format!("{what} contains a certificate without its private key"))
            })?;
            list.push(Authority::new(&https::pem("CERTIFICATE", &der), found.swap_remove(position))?);
        }
        Self::new(list)
    }

    /// Returns the CA that issues certificates.
    pub fn issuing(&self) -> &Authority {
        &self.list[0]
    }

    pub fn all(&self) -> &[Authority] {
        &self.list
    }

    /// Returns all CA certificates as PEM, the issuing one first.
    pub fn bundle(&self) -> String {
        self.list.iter().map(|authority| authority.pem.as_str()).collect()
    }

    pub(super) fn keys(&self) -> String {
        self.list.iter().map(|authority| authority.key_pem.as_str()).collect()
    }

    /// Returns the chain that a server sends after a certificate issued here, as PEM.
    pub fn chain(&self) -> String {
        self.cross_certificates.clone() + &self.bundle()
    }

    /// Returns the certificates that clients need besides one issued here, as PEM: none, except during a rotation.
    pub(super) fn cross_certificates(&self) -> &str {
        &self.cross_certificates
    }
}

fn parse_key(pem: &str, what: &str) -> Result<KeyPair, PkiError> {
    KeyPair::from_pem(pem).map_err(|source| PkiError::Certificate { what: what.to_owned(), source })
}
