//! Certificates as people make them with `openssl`.

use std::path::Path;
use std::process::Command;

use crate::debian;

/// A certificate and its key, in PEM.
#[derive(Clone)]
pub struct Issued {
    pub certificate: String,
    pub key: String,
}

/// Settings of a certificate.
#[derive(Clone, Copy)]
pub struct Request<'r> {
    pub subject: &'r str,
    /// `P-256`, `P-384`, `P-521`, `ED25519`, or the number of bits of an RSA key.
    pub key: &'r str,
    /// Lines of an extensions file. Without any, the certificate has version 1.
    pub extensions: &'r str,
    /// Options of `openssl x509`.
    pub options: &'r str,
}

impl<'r> Request<'r> {
    /// Returns the request for a certificate with a key on P-256 that is valid for 30 days.
    pub const fn new(subject: &'r str, extensions: &'r str) -> Request<'r> {
        Request { subject, key: "P-256", extensions, options: "" }
    }

    /// Makes the certificate, with its files in `dir`. Without an issuer, it is self-signed.
    pub fn issue(&self, issuer: Option<&Issued>, dir: &Path) -> Issued {
        let program = debian::program("openssl", "openssl");
        let openssl = |words: &str, more: &[&str]| {
            crate::run(Command::new(&program).current_dir(dir).args(words.split_whitespace()).args(more))
        };
        let write =
            |name: &str, text: &str| std::fs::write(dir.join(name), text).expect("a writable directory");
        let algorithm = match self.key {
            "ED25519" => "ED25519".to_owned(),
            curve if curve.starts_with("P-") => format!("EC -pkeyopt ec_paramgen_curve:{curve}"),
            bits => format!("RSA -pkeyopt rsa_keygen_bits:{bits}"),
        };
        let key = openssl(&format!("genpkey -algorithm {algorithm}"), &[]);
        write("openssl.key", &key);
        openssl("req -new -key openssl.key -out openssl.csr -subj", &[self.subject]);
        let mut words = format!("x509 -req -in openssl.csr {}", self.options);
        if let Some(issuer) = issuer {
            write("openssl-ca.pem", &format!("{}{}", issuer.certificate, issuer.key));
            words += " -CA openssl-ca.pem";
        } else {
            words += " -key openssl.key";
        }
        if !self.extensions.is_empty() {
            write("openssl.ext", self.extensions);
            words += " -extfile openssl.ext";
        }
        Issued { certificate: openssl(&words, &[]), key }
    }
}
