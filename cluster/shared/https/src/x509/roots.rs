//! Trusted CAs.

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::SystemTime;

use rustls::DistinguishedName;
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};

use super::chain::{self, Dates, Trusted, Usage};
use super::{names, parse};

/// Paths that the distributions' tools write when a CA is added.
const USUAL_PATHS: [&str; 4] = [
    "/etc/ssl/certs",
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
];

/// Returns the directories that Go reads and `rustls_native_certs` does not, with these variables of the environment.
fn further_directories(is_set: impl Fn(&str) -> bool) -> &'static [&'static str] {
    if is_set("SSL_CERT_FILE") && !is_set("SSL_CERT_DIR") {
        &["/etc/ssl/certs", "/etc/pki/tls/certs"]
    } else {
        &[]
    }
}

/// Trusted certificates. Cheap to clone.
#[derive(Clone, Default)]
pub struct Roots {
    by_subject: Arc<BTreeMap<Vec<u8>, Vec<CertificateDer<'static>>>>,
    root_dates: Dates,
    issued_dates: Dates,
}

impl Roots {
    /// Returns the machine's CAs, or those of `SSL_CERT_DIR`, and those of `SSL_CERT_FILE`; without any, as in a container, Mozilla's list.
    /// They are read again when [`Roots::machine_version`] has changed.
    pub fn machine() -> Roots {
        static KNOWN: Mutex<Option<(Vec<SystemTime>, Roots)>> = Mutex::new(None);
        let version = Roots::machine_version();
        let mut known = KNOWN.lock().unwrap_or_else(PoisonError::into_inner);
        known.take_if(|(read, _)| *read != version);
        known.get_or_insert_with(|| (version, Roots::read_machine())).1.clone()
    }

    /// Returns the times at which the machine's files and directories of CAs were written.
    pub fn machine_version() -> Vec<SystemTime> {
        let given = ["SSL_CERT_FILE", "SSL_CERT_DIR"].into_iter().filter_map(std::env::var_os);
        let paths = given.map(PathBuf::from).chain(USUAL_PATHS.map(PathBuf::from));
        paths.filter_map(|path| path.metadata().ok()?.modified().ok()).collect()
    }

    fn read_machine() -> Roots {
        let mut found = rustls_native_certs::load_native_certs();
        let further =
            further_directories(|name| std::env::var_os(name).is_some_and(|value| !value.is_empty()));
        for dir in further.iter().map(Path::new).filter(|dir| dir.is_dir()) {
            let more = rustls_native_certs::load_certs_from_paths(None, Some(dir));
            found.certs.extend(more.certs);
            found.errors.extend(more.errors);
        }
        for error in &found.errors {
            tracing::warn!(%error, "cannot read CA certificates of this machine");
        }
        match Roots::default().with(found.certs) {
            roots if roots.by_subject.is_empty() => {
                roots.with(webpki_root_certs::TLS_SERVER_ROOT_CERTS.iter().cloned())
            }
            roots => roots,
        }
    }

    /// Returns the CAs of a PEM bundle. As in Go, it skips entries that are not certificates.
    ///
    /// # Errors
    /// The bundle has no valid certificate.
    pub fn from_pem(pem: &[u8]) -> Result<Roots, String> {
        match Roots::default().with(CertificateDer::pem_slice_iter(pem).flatten()) {
            roots if roots.by_subject.is_empty() => {
                Err("data does not contain any valid RSA or ECDSA certificates".to_owned())
            }
            roots => Ok(roots),
        }
    }

    /// Like [`Roots::from_pem`], but an empty bundle selects the machine's CAs.
    pub fn from_pem_or_machine(pem: &[u8]) -> Result<Roots, String> {
        if pem.is_empty() { Ok(Roots::machine()) } else { Roots::from_pem(pem) }
    }

    /// Adds the certificates that can be parsed.
    #[must_use]
    pub fn with(mut self, certificates: impl IntoIterator<Item = CertificateDer<'static>>) -> Roots {
        for der in certificates {
            match parse(&der).map(|parsed| parsed.subject().as_raw().to_vec()) {
                Ok(subject) => Arc::make_mut(&mut self.by_subject).entry(subject).or_default().push(der),
                Err(_) => tracing::warn!("malformed CA certificate skipped"),
            }
        }
        self
    }

    /// Trusts the CAs also before their validity begins. The members of a cluster then still connect to each other when their clocks
    /// are set back, as on machines without a real-time clock.
    #[must_use]
    pub fn valid_early(self) -> Roots {
        Roots { root_dates: Dates::End, ..self }
    }

    /// Ignores the dates of the whole chain. This is only for the certificates of a cluster's own servers and nodes, whose
    /// clocks may be wrong by years. The credentials of users and the certificates of other services must expire.
    #[must_use]
    pub fn at_any_time(self) -> Roots {
        Roots { root_dates: Dates::Neither, issued_dates: Dates::Neither, ..self }
    }

    /// Returns the subjects, by which clients choose their certificate.
    pub fn subjects(&self) -> Vec<DistinguishedName> {
        self.by_subject.keys().cloned().map(DistinguishedName::from).collect()
    }

    /// Returns whether a certificate of a chain names one of these CAs as its issuer. Verifies nothing.
    pub fn is_named_in<'c>(&self, mut chain: impl Iterator<Item = &'c CertificateDer<'c>>) -> bool {
        chain.any(|der| parse(der).is_ok_and(|parsed| self.by_subject.contains_key(parsed.issuer().as_raw())))
    }

    /// Verifies that `leaf` is one of these certificates or has a valid chain to one. Checks no name.
    pub fn verify(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        usage: Usage,
        now: UnixTime,
    ) -> Result<(), rustls::Error> {
        let trusted = Trusted {
            by_subject: &self.by_subject,
            root_dates: self.root_dates,
            issued_dates: self.issued_dates,
        };
        Ok(chain::verify(leaf, intermediates, trusted, usage, now)?)
    }

    /// Verifies the chain and the name of a server.
    pub fn verify_server(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        now: UnixTime,
    ) -> Result<(), rustls::Error> {
        self.verify(leaf, intermediates, Usage::Server, now)?;
        names::verify_name(leaf, name)
    }
}

impl fmt::Debug for Roots {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Roots({} subjects)", self.by_subject.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ca_file_adds_to_the_directories_of_the_machine() {
        assert!(further_directories(|name| name == "SSL_CERT_FILE").contains(&"/etc/ssl/certs"));
        assert!(further_directories(|_| true).is_empty());
    }
}
