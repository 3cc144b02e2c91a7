//! Own certificates with their private keys. Unlike rustls' loaders, these accept X.509 version 1, keys on P-521, and
//! RSA keys of all the sizes that Go accepts.

use std::sync::Arc;

use p521::ecdsa::signature::Signer as _;
use pem::{EncodeConfig, LineEnding, Pem};
use rsa::pkcs1::DecodeRsaPublicKey;
use rustls::sign::{CertifiedKey, Signer, SigningKey, SingleCertAndKey};
use rustls::{ClientConfig, SignatureAlgorithm, SignatureScheme};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};

use crate::handshake::{ClientBuilder, provider};
use crate::rsa::{Padding, private_key};
use crate::x509;

const MISMATCH: &str = "the key does not belong to the certificate";

/// Encodes one PEM block (RFC 7468).
pub fn pem(label: &str, der: &[u8]) -> String {
    pem::encode_config(&Pem::new(label, der), EncodeConfig::new().set_line_ending(LineEnding::LF))
}

/// Returns the certificates in a PEM text.
///
/// # Errors
/// There is none, or the text is damaged.
pub fn parse_certificates(pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, String> {
    let all: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
    all.ok().filter(|all| !all.is_empty()).ok_or_else(|| "it contains no certificate in PEM".to_owned())
}

/// Loads a certificate chain and its key from PEM.
pub fn parse_identity(chain: &[u8], key: &[u8]) -> Result<CertifiedKey, String> {
    let chain = parse_certificates(chain)?;
    certified_key(chain, PrivateKeyDer::from_pem_slice(key).map_err(|_| "it contains no private key in PEM")?)
}

/// Completes a client's configuration with a certificate chain and its key in PEM, if there are any.
pub fn with_identity(
    builder: ClientBuilder,
    identity: Option<(&[u8], &[u8])>,
) -> Result<ClientConfig, String> {
    let Some((chain, key)) = identity else { return Ok(builder.with_no_client_auth()) };
    Ok(builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(parse_identity(chain, key)?))))
}

/// Loads a key, and checks that the first certificate has its public key.
pub fn certified_key(
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
) -> Result<CertifiedKey, String> {
    let leaf = chain.first().and_then(|der| x509::parse(der).ok()).ok_or("the certificate is malformed")?;
    let public = leaf.public_key();
    let curve = public.algorithm.parameters.as_ref().and_then(|parameters| parameters.as_oid().ok());
    let key: Arc<dyn SigningKey> = if curve == Some(x509::P521) {
        let key = p521_key(&key).ok_or(MISMATCH)?;
        let own = p521::ecdsa::VerifyingKey::from_sec1_bytes(&public.subject_public_key.data);
        own.ok().filter(|own| own == key.verifying_key()).ok_or(MISMATCH)?;
        Arc::new(P521Key(Arc::new(key)))
    } else if let Ok(key) = provider().key_provider.load_private_key(key.clone_key()) {
        if key.public_key().is_some_and(|own| *own != *public.raw) {
            return Err(MISMATCH.to_owned());
        }
        key
    } else {
        let key = unwrapped(&key).and_then(private_key).ok_or(
            "the key is not supported: use RSA with 1,024 to 8,192 bits, ECDSA on P-256, P-384 or P-521, or Ed25519",
        )?;
        let certified = rsa::PublicKey::from_pkcs1_der(&public.subject_public_key.data);
        if !certified.is_ok_and(|certified| certified == *key.as_public_key()) {
            return Err(MISMATCH.to_owned());
        }
        Arc::new(RsaKey(Arc::new(key)))
    };
    Ok(CertifiedKey::new(chain, key))
}

/// Returns a key in the format of its algorithm, without the envelope of PKCS #8.
fn unwrapped<'k>(key: &'k PrivateKeyDer<'_>) -> Option<&'k [u8]> {
    let der = key.secret_der();
    match key {
        PrivateKeyDer::Pkcs8(_) => Some(pkcs8::PrivateKeyInfoRef::try_from(der).ok()?.private_key.as_bytes()),
        _ => Some(der),
    }
}

fn p521_key(key: &PrivateKeyDer<'_>) -> Option<p521::ecdsa::SigningKey> {
    let key = sec1::EcPrivateKey::try_from(unwrapped(key)?).ok()?;
    p521::ecdsa::SigningKey::from_slice(key.private_key).ok()
}

#[derive(Clone)]
struct P521Key(Arc<p521::ecdsa::SigningKey>);

impl std::fmt::Debug for P521Key {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("P521Key")
    }
}

impl SigningKey for P521Key {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        offered.contains(&self.scheme()).then(|| Box::new(self.clone()) as Box<dyn Signer>)
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        SignatureAlgorithm::ECDSA
    }
}

impl Signer for P521Key {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rustls::Error> {
        let signed: Result<p521::ecdsa::Signature, _> = self.0.try_sign(message);
        let signature = signed.map_err(|error| rustls::Error::General(error.to_string()))?;
        Ok(signature.to_der().as_bytes().to_vec())
    }

    fn scheme(&self) -> SignatureScheme {
        SignatureScheme::ECDSA_NISTP521_SHA512
    }
}

/// An RSA key that ring refuses.
#[derive(Clone)]
struct RsaKey(Arc<rsa::PrivateKey>);

#[derive(Debug)]
struct RsaSigner(RsaKey, SignatureScheme, Padding);

impl std::fmt::Debug for RsaKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("RsaKey")
    }
}

impl SigningKey for RsaKey {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        x509::SCHEMES.into_iter().filter(|(scheme, _)| offered.contains(scheme)).find_map(
            |(scheme, method)| {
                let padding = method.padding().filter(|padding| padding.fits(self.0.as_public_key()))?;
                Some(Box::new(RsaSigner(self.clone(), scheme, padding)) as Box<dyn Signer>)
            },
        )
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        SignatureAlgorithm::RSA
    }
}

impl Signer for RsaSigner {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rustls::Error> {
        let RsaSigner(RsaKey(key), _, padding) = self;
        padding.sign(key, message).map_err(|error| rustls::Error::General(error.to_string()))
    }

    fn scheme(&self) -> SignatureScheme {
        self.1
    }
}
