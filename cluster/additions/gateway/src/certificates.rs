//! Certificates and keys in PEM. The controller checks them with the functions that proxies load them with.

use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use https::pem;
use rustls::sign::CertifiedKey;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use x509_parser::{
    certificate::X509Certificate,
    extensions::{GeneralName, ParsedExtension},
    parse_x509_certificate,
};

/// Limits of a certificate chain with its key, and of a bundle of CAs, in PEM without other text.
const PAIR_BYTES: usize = 64 << 10;
pub const BUNDLE_BYTES: usize = 256 << 10;

/// A certificate chain and its private key.
#[derive(Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct KeyPair {
    pub chain: Arc<str>,
    pub key: Arc<str>,
}

/// A checked key pair, and the facts of its first certificate.
pub struct Certificate {
    pub pair: KeyPair,
    /// Keys of its hosts.
    pub names: Vec<String>,
    /// Start and end, in seconds since 1970.
    pub validity: [i64; 2],
    /// Identifies it in ACME's renewal information (RFC 9773).
    pub renewal_id: Option<String>,
}

impl KeyPair {
    pub fn load(&self) -> Result<CertifiedKey, String> {
        https::parse_identity(self.chain.as_bytes(), self.key.as_bytes())
    }
}

impl Certificate {
    /// Checks the contents of a TLS Secret, and keeps only the certificates and the key. Slow for RSA.
    pub fn parse(chain: &str, key: &str) -> Result<Self, String> {
        let chain = certificates(chain)?;
        let key = private_key(key)?;
        let label = match key {
            PrivateKeyDer::Pkcs1(_) => "RSA PRIVATE KEY",
            PrivateKeyDer::Sec1(_) => "EC PRIVATE KEY",
            _ => "PRIVATE KEY",
        };
        let pair = KeyPair { chain: chain_pem(&chain).into(), key: pem(label, key.secret_der()).into() };
        within(pair.chain.len() + pair.key.len(), PAIR_BYTES)?;
        pair.load()?;
        let leaf = parse(&chain[0])?;
        let alternatives = leaf.subject_alternative_name().ok().flatten();
        let names =
            alternatives.iter().flat_map(|names| &names.value.general_names).filter_map(|name| match name {
                GeneralName::DNSName(name) => Some(crate::hosts::key(name).to_ascii_lowercase()),
                _ => None,
            });
        let validity = [leaf.validity.not_before, leaf.validity.not_after].map(|time| time.timestamp());
        Ok(Self { pair, names: names.collect(), validity, renewal_id: renewal_id(&leaf) })
    }
}

fn renewal_id(leaf: &X509Certificate<'_>) -> Option<String> {
    let issuer = leaf.extensions().iter().find_map(|extension| match extension.parsed_extension() {
        ParsedExtension::AuthorityKeyIdentifier(identifier) => identifier.key_identifier.as_ref(),
        _ => None,
    })?;
    Some([issuer.0, leaf.raw_serial()].map(|bytes| BASE64_URL_SAFE_NO_PAD.encode(bytes)).join("."))
}

/// Checks one or more CA certificates, and returns them without other text.
pub fn bundle(text: &str) -> Result<String, String> {
    let bundle = chain_pem(&certificates(text)?);
    within(bundle.len(), BUNDLE_BYTES)?;
    roots(&bundle).map(|_| bundle)
}

fn within(bytes: usize, limit: usize) -> Result<(), String> {
    if bytes > limit { Err(format!("it has {bytes} bytes, the limit is {limit}")) } else { Ok(()) }
}

/// Loads one or more CA certificates.
pub fn roots(pem: &str) -> Result<https::Roots, String> {
    let all = certificates(pem)?;
    all.iter().try_for_each(|der| parse(der).map(drop))?;
    Ok(https::Roots::default().with(all))
}

pub fn parse<'a>(der: &'a CertificateDer<'_>) -> Result<X509Certificate<'a>, String> {
    parse_x509_certificate(der)
        .map(|(_, parsed)| parsed)
        .map_err(|error| format!("invalid certificate: {error}"))
}

pub fn certificates(pem: &str) -> Result<Vec<CertificateDer<'static>>, String> {
    https::parse_certificates(pem.as_bytes())
}

fn private_key(pem: &str) -> Result<PrivateKeyDer<'static>, String> {
    PrivateKeyDer::from_pem_slice(pem.as_bytes()).map_err(|_| "it contains no private key in PEM".to_owned())
}

pub fn chain_pem(chain: &[CertificateDer<'_>]) -> String {
    chain.iter().map(|der| pem("CERTIFICATE", der)).collect()
}
