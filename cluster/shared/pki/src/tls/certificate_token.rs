//! Bearer tokens that the key of a client certificate has signed. Browsers cannot use a kubeconfig's key for TLS, but can sign
//! with it.
//!
//! A token is `trireme-certificate.CERTIFICATE.EXPIRY.SIGNATURE`. The certificate (DER) and the signature are in base64url,
//! the expiry is in seconds since 1970. The signature covers all before its dot: ECDSA P-256 or RSA PKCS #1, with SHA-256.

use api::User;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::signature::{ECDSA_P256_SHA256_FIXED, RSA_PKCS1_2048_8192_SHA256, UnparsedPublicKey};
use rustls_pki_types::{CertificateDer, UnixTime};
use x509_parser::prelude::{FromDer, X509Certificate};

use super::verify::roots;
use crate::keys::Pki;
use crate::x509::subject::user_of_certificate;

/// Start of such a token.
pub const CERTIFICATE_TOKEN: &str = "trireme-certificate.";
/// Longest time until the expiry of an accepted token, in seconds.
const MAX_LIFETIME: u64 = 12 * 3600;

impl Pki {
    /// Returns the user of the certificate in a token. The certificate must be one that the TLS handshake accepts now.
    ///
    /// # Errors
    /// The reason why the token is rejected.
    pub fn user_of_certificate_token(&self, token: &str, now: UnixTime) -> Result<User, &'static str> {
        let parse = || {
            let (signed, signature) = token.rsplit_once('.')?;
            let (certificate, expiry) = signed.strip_prefix(CERTIFICATE_TOKEN)?.split_once('.')?;
            let certificate = CertificateDer::from(URL_SAFE_NO_PAD.decode(certificate).ok()?);
            Some((signed, URL_SAFE_NO_PAD.decode(signature).ok()?, certificate, expiry.parse::<u64>().ok()?))
        };
        let (signed, signature, certificate, expiry) = parse().ok_or("it is malformed")?;
        if !(now.as_secs()..=now.as_secs() + MAX_LIFETIME).contains(&expiry) {
            return Err("it has expired, or is valid for more than 12 hours");
        }
        let trusted = roots(&self.keys().cluster).verify(&certificate, &[], https::Usage::Client, now);
        trusted.or(Err("its certificate is not trusted"))?;
        let (_, parsed) = X509Certificate::from_der(&certificate).or(Err("its certificate is malformed"))?;
        let key: &[u8] = &parsed.public_key().subject_public_key.data;
        let ecdsa = UnparsedPublicKey::new(&ECDSA_P256_SHA256_FIXED, key);
        let rsa = UnparsedPublicKey::new(&RSA_PKCS1_2048_8192_SHA256, key);
        let verified = ecdsa
            .verify(signed.as_bytes(), &signature)
            .or_else(|_| rsa.verify(signed.as_bytes(), &signature));
        verified.or(Err("its signature is wrong"))?;
        user_of_certificate(&certificate).ok_or("its certificate names no user")
    }
}

#[cfg(test)]
mod tests {
    use ring::rand::SystemRandom;
    use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair};
    use rustls_pki_types::PrivatePkcs8KeyDer;
    use rustls_pki_types::pem::PemObject;

    use super::*;
    use crate::IssuedCertificate;

    fn token(owner: &IssuedCertificate, signer: &IssuedCertificate, expiry: u64) -> String {
        let random = SystemRandom::new();
        let key = PrivatePkcs8KeyDer::from_pem_slice(signer.key_pem.expose().as_bytes()).unwrap();
        let key = EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, key.secret_pkcs8_der(), &random)
            .unwrap();
        let certificate = CertificateDer::from_pem_slice(owner.cert_pem.as_bytes()).unwrap();
        let signed = format!("{CERTIFICATE_TOKEN}{}.{expiry}", URL_SAFE_NO_PAD.encode(certificate));
        format!("{signed}.{}", URL_SAFE_NO_PAD.encode(key.sign(&random, signed.as_bytes()).unwrap()))
    }

    #[test]
    fn only_the_key_of_a_trusted_certificate_signs_a_token() {
        let dir = tempfile::tempdir().unwrap();
        let [pki, other] = ["own", "other"].map(|name| Pki::create(&dir.path().join(name)).unwrap());
        let [admin, user, foreign] = [(&pki, "admin"), (&pki, "user"), (&other, "admin")]
            .map(|(pki, name)| pki.issue_client(name, &["g"]).unwrap());
        let now = UnixTime::now();
        let soon = now.as_secs() + 60;
        let valid = token(&admin, &admin, soon);
        let found = pki.user_of_certificate_token(&valid, now).unwrap();
        assert_eq!((found.name.as_str(), found.groups), ("admin", vec!["g".to_owned()]));
        for (token, reason) in [
            (token(&admin, &user, soon), "signature"),
            (valid.replace(&format!(".{soon}."), &format!(".{}.", soon + 1)), "signature"),
            (token(&foreign, &foreign, soon), "not trusted"),
            (token(&admin, &admin, now.as_secs() - 1), "expired"),
            (token(&admin, &admin, soon + MAX_LIFETIME), "12 hours"),
            (format!("{CERTIFICATE_TOKEN}..."), "malformed"),
        ] {
            let error = pki.user_of_certificate_token(&token, now).unwrap_err();
            assert!(error.contains(reason), "{reason}: {error}");
        }
    }
}
