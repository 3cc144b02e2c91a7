//! Certificates for signing requests. rcgen cannot write these: it keeps one organization of a subject.

use std::time::SystemTime;

use jiff::Timestamp;
use rcgen::{KeyPair, PublicKeyData};
use rsa::signature::Keypair;
use x509_cert::builder::profile::BuilderProfile;
use x509_cert::builder::{self, Builder, CertificateBuilder};
use x509_cert::der::asn1::{Any, BitString, OctetString};
use x509_cert::der::oid::db::{rfc5280, rfc5912, rfc8410};
use x509_cert::der::{Decode, Document, Encode};
use x509_cert::ext::pkix::name::GeneralName;
use x509_cert::ext::pkix::{
    AuthorityKeyIdentifier, BasicConstraints, ExtendedKeyUsage, KeyUsage, KeyUsages, SubjectAltName,
};
use x509_cert::ext::{Extension, ToExtension};
use x509_cert::name::Name;
use x509_cert::serial_number::SerialNumber;
use x509_cert::spki::{self, DynSignatureAlgorithmIdentifier, EncodePublicKey, SubjectPublicKeyInfoRef};
use x509_cert::time::{Time, Validity};
use x509_cert::{AlgorithmIdentifier, SubjectPublicKeyInfo, TbsCertificate};

/// Reason why a certificate was not issued.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LeafError {
    /// A name or the public key is not valid in a certificate.
    #[error(transparent)]
    Encoding(#[from] builder::Error),
    #[error(transparent)]
    Signature(#[from] rcgen::Error),
}

/// Contents of a certificate that is no CA. Subject, issuer and key are DER.
pub(crate) struct Leaf<'a> {
    pub subject: &'a [u8],
    pub public_key: &'a [u8],
    pub alternative_names: Vec<GeneralName>,
    /// In the words of the certificates API.
    pub usages: &'a [&'a str],
    pub issuer: &'a [u8],
    pub issuer_key_id: Option<&'a [u8]>,
    pub begin: Timestamp,
    pub end: Timestamp,
}

impl Leaf<'_> {
    /// Returns the certificate as DER.
    pub fn sign(&self, key: &KeyPair) -> Result<Vec<u8>, LeafError> {
        let mut builder = self.builder()?;
        let signature = rcgen::SigningKey::sign(key, &builder.finalize(&CaKey(key))?)?;
        let signature = BitString::from_bytes(&signature).map_err(builder::Error::Asn1)?;
        Ok(builder.assemble(signature, &CaKey(key))?.to_der().map_err(builder::Error::Asn1)?)
    }

    fn builder(&self) -> builder::Result<CertificateBuilder<Profile>> {
        let subject = Name::from_der(self.subject)?;
        let extensions = self.extensions(&subject)?;
        CertificateBuilder::new(
            Profile { subject, issuer: Name::from_der(self.issuer)?, extensions },
            SerialNumber::generate(&mut rand::rng()),
            Validity::new(time(self.begin)?, time(self.end)?),
            SubjectPublicKeyInfo::from_der(self.public_key)?,
        )
    }

    fn extensions(&self, subject: &Name) -> builder::Result<Vec<Extension>> {
        let constraints = BasicConstraints { ca: false, path_len_constraint: None };
        let mut extensions = vec![constraints.to_extension(subject, &[])?];
        let mut key_usage = KeyUsage(Default::default());
        let mut purposes = Vec::new();
        for usage in self.usages {
            match *usage {
                "digital signature" => key_usage.0 |= KeyUsages::DigitalSignature,
                "key encipherment" => key_usage.0 |= KeyUsages::KeyEncipherment,
                "server auth" => purposes.push(rfc5280::ID_KP_SERVER_AUTH),
                "client auth" => purposes.push(rfc5280::ID_KP_CLIENT_AUTH),
                _ => {}
            }
        }
        if !key_usage.0.is_empty() {
            extensions.push(key_usage.to_extension(subject, &[])?);
        }
        if !purposes.is_empty() {
            extensions.push(ExtendedKeyUsage(purposes).to_extension(subject, &[])?);
        }
        if let Some(id) = self.issuer_key_id {
            let id =
                AuthorityKeyIdentifier { key_identifier: Some(OctetString::new(id)?), ..Default::default() };
            extensions.push(id.to_extension(subject, &[])?);
        }
        if !self.alternative_names.is_empty() {
            extensions.push(SubjectAltName(self.alternative_names.clone()).to_extension(subject, &[])?);
        }
        Ok(extensions)
    }
}

/// The encoding has no dates before 1970, which backdating reaches on a machine without a clock.
fn time(at: Timestamp) -> builder::Result<Time> {
    Ok(Time::try_from(SystemTime::from(at.max(Timestamp::UNIX_EPOCH)))?)
}

struct Profile {
    subject: Name,
    issuer: Name,
    extensions: Vec<Extension>,
}

impl BuilderProfile for Profile {
    fn get_issuer(&self, _subject: &Name) -> Name {
        self.issuer.clone()
    }

    fn get_subject(&self) -> Name {
        self.subject.clone()
    }

    fn build_extensions(
        &self,
        _key: SubjectPublicKeyInfoRef<'_>,
        _issuer_key: SubjectPublicKeyInfoRef<'_>,
        _certificate: &TbsCertificate,
    ) -> builder::Result<Vec<Extension>> {
        Ok(self.extensions.clone())
    }
}

/// Describes a CA's key to the builder. New CAs have P-256 keys; imported ones may have others.
#[derive(Clone)]
struct CaKey<'a>(&'a KeyPair);

impl Keypair for CaKey<'_> {
    type VerifyingKey = Self;

    fn verifying_key(&self) -> Self {
        self.clone()
    }
}

impl EncodePublicKey for CaKey<'_> {
    fn to_public_key_der(&self) -> spki::Result<Document> {
        Ok(Document::try_from(self.0.subject_public_key_info())?)
    }
}

impl DynSignatureAlgorithmIdentifier for CaKey<'_> {
    fn signature_algorithm_identifier(&self) -> spki::Result<AlgorithmIdentifier> {
        let algorithms = [
            (&rcgen::PKCS_ECDSA_P256_SHA256, rfc5912::ECDSA_WITH_SHA_256, None),
            (&rcgen::PKCS_ECDSA_P384_SHA384, rfc5912::ECDSA_WITH_SHA_384, None),
            (&rcgen::PKCS_RSA_SHA256, rfc5912::SHA_256_WITH_RSA_ENCRYPTION, Some(Any::null())),
            (&rcgen::PKCS_ED25519, rfc8410::ID_ED_25519, None),
        ];
        let found = algorithms.into_iter().find(|(algorithm, ..)| self.0.is_compatible(algorithm));
        let (_, oid, parameters) = found.ok_or(spki::Error::KeyMalformed)?;
        Ok(AlgorithmIdentifier { oid, parameters })
    }
}

#[cfg(test)]
mod tests {
    use std::str::FromStr;

    use super::*;

    #[test]
    fn keys_of_all_kinds_sign_a_subject_with_several_organizations() {
        let rsa = crate::new_keys::rsa_key(2048).unwrap();
        let keys = [&rcgen::PKCS_ECDSA_P256_SHA256, &rcgen::PKCS_ECDSA_P384_SHA384, &rcgen::PKCS_ED25519]
            .map(|algorithm| KeyPair::generate_for(algorithm).unwrap());
        for key in keys.into_iter().chain([KeyPair::try_from(rsa).unwrap()]) {
            let name = Name::from_str("CN=bob,O=dev+O=ops,O=audit").unwrap().to_der().unwrap();
            let leaf = Leaf {
                subject: &name,
                public_key: &key.subject_public_key_info(),
                alternative_names: Vec::new(),
                usages: &["client auth"],
                issuer: &name,
                issuer_key_id: None,
                begin: Timestamp::from_second(-300).unwrap(),
                end: "2050-01-01T00:00:00Z".parse().unwrap(),
            };
            let der = leaf.sign(&key).unwrap();
            let (_, parsed) = x509_parser::parse_x509_certificate(&der).unwrap();
            parsed.verify_signature(None).unwrap();
            assert_eq!(parsed.subject().as_raw(), name);
            assert_eq!(parsed.validity().not_after.timestamp(), leaf.end.as_second());
            assert!(parsed.key_usage().unwrap().is_none());
        }
    }
}
