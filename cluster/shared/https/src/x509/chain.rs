//! Finds a valid path from a certificate to a trusted one.
//!
//! Signatures are verified from the trusted end, so a peer cannot make this process compute with keys of its own choice.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::time::Duration;

use rustls::CertificateError;
use rustls_pki_types::{CertificateDer, UnixTime};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::{ParsedExtension, X509Extension};
use x509_parser::oid_registry::OID_X509_EXT_SUBJECT_ALT_NAME;
use x509_parser::x509::X509Version;

use super::{names, parse, policies, refusal, signature};

/// Maximum number of issuers that one verification tries, as in Go.
const MAX_CANDIDATES: usize = 100;

/// Extended key usage that all certificates of a chain must allow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Usage {
    Server,
    Client,
}

/// Limits of a certificate's validity that are compared with the clock.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Dates {
    #[default]
    Both,
    End,
    Neither,
}

/// Trusted certificates.
pub(super) struct Trusted<'t> {
    pub by_subject: &'t BTreeMap<Vec<u8>, Vec<CertificateDer<'static>>>,
    pub root_dates: Dates,
    pub issued_dates: Dates,
}

impl<'t> Trusted<'t> {
    fn with_subject(&self, subject: &[u8]) -> &'t [CertificateDer<'static>] {
        self.by_subject.get(subject).map_or(&[], Vec::as_slice)
    }
}

pub(super) fn verify<'t>(
    leaf: &'t CertificateDer<'_>,
    intermediates: &'t [CertificateDer<'_>],
    trusted: Trusted<'t>,
    usage: Usage,
    now: UnixTime,
) -> Result<(), CertificateError> {
    let parsed = parse(leaf)?;
    check_alone(&parsed, usage, now, trusted.issued_dates)?;
    if trusted.with_subject(parsed.subject().as_raw()).iter().any(|root| **root == **leaf) {
        return Ok(());
    }
    let intermediates = intermediates.iter().take(MAX_CANDIDATES).map(|der| parse(der));
    let intermediates = intermediates.collect::<Result<_, _>>()?;
    Search { trusted, intermediates, usage, now, tried: Cell::new(0) }.extend(&[&parsed])
}

struct Search<'t> {
    trusted: Trusted<'t>,
    intermediates: Vec<X509Certificate<'t>>,
    usage: Usage,
    now: UnixTime,
    tried: Cell<usize>,
}

impl<'t> Search<'t> {
    /// Completes `path`, which begins with the leaf. Returns the error of the first issuer with the right name and key.
    fn extend(&self, path: &[&X509Certificate<'t>]) -> Result<(), CertificateError> {
        let last = path[path.len() - 1];
        let name = last.issuer().as_raw();
        let roots: Vec<_> =
            self.trusted.with_subject(name).iter().filter_map(|der| parse(der).ok()).collect();
        let is_new =
            |issuer: &&X509Certificate<'_>| !path.iter().any(|own| identity(own) == identity(issuer));
        let intermediates = self.intermediates.iter().filter(|issuer| issuer.subject().as_raw() == name);
        let intermediates = intermediates.filter(is_new).map(|issuer| (issuer, false));
        let mut error = CertificateError::UnknownIssuer;
        for (issuer, is_root) in roots.iter().filter(is_new).map(|issuer| (issuer, true)).chain(intermediates)
        {
            if self.tried.replace(self.tried.get() + 1) >= MAX_CANDIDATES {
                return Err(refusal(
                    "signature check attempts limit reached while verifying certificate chain",
                ));
            }
            let dates = if is_root { self.trusted.root_dates } else { self.trusted.issued_dates };
            let verified = (if is_root { Ok(()) } else { self.extend(&[path, &[issuer]].concat()) })
                .and_then(|()| check_signature(last, issuer))
                .and_then(|()| check_alone(issuer, self.usage, self.now, dates))
                .and_then(|()| check_issuer(issuer, is_root, path))
                .and_then(|()| if is_root { policies::check(path) } else { Ok(()) });
            match verified {
                Ok(()) => return Ok(()),
                Err(found) if error == CertificateError::UnknownIssuer => error = found,
                Err(_) => {}
            }
        }
        Err(error)
    }
}

/// Returns subject, key and alternative names: a path has no two certificates in which all are equal.
fn identity<'c>(certificate: &'c X509Certificate<'_>) -> (&'c [u8], &'c [u8], Option<&'c [u8]>) {
    let names =
        certificate.extensions().iter().find(|extension| extension.oid == OID_X509_EXT_SUBJECT_ALT_NAME);
    (certificate.subject().as_raw(), certificate.public_key().raw, names.map(|extension| extension.value))
}

fn check_signature(
    signed: &X509Certificate<'_>,
    issuer: &X509Certificate<'_>,
) -> Result<(), CertificateError> {
    let message = signed.tbs_certificate.as_ref();
    let value = &signed.signature_value.data;
    match signature::verify_signature(&signed.signature_algorithm, issuer.public_key(), message, value) {
        // Another CA of the same name has issued it.
        Err(CertificateError::BadSignature) => Err(CertificateError::UnknownIssuer),
        other => other,
    }
}

/// Checks the rules that hold for every certificate of a chain.
fn check_alone(
    certificate: &X509Certificate<'_>,
    usage: Usage,
    now: UnixTime,
    dates: Dates,
) -> Result<(), CertificateError> {
    let is_well_formed = certificate.signature_algorithm == certificate.tbs_certificate.signature
        && certificate.extensions_map().is_ok()
        && (certificate.version() == X509Version::V3 || certificate.extensions().is_empty());
    if !is_well_formed {
        return Err(CertificateError::BadEncoding);
    }
    certificate.extensions().iter().try_for_each(check_extension)?;
    check_dates(certificate, now, dates)?;
    let allowed = certificate.extended_key_usage().map_err(|_| CertificateError::BadEncoding)?;
    let is_allowed = allowed.map(|extension| extension.value).is_none_or(|allowed| {
        allowed.any || if usage == Usage::Server { allowed.server_auth } else { allowed.client_auth }
    });
    is_allowed.then_some(()).ok_or(CertificateError::InvalidPurpose)
}

/// Checks only that `time` is within the validity of a certificate.
pub fn verify_dates(certificate: &CertificateDer<'_>, time: UnixTime) -> Result<(), CertificateError> {
    check_dates(&parse(certificate)?, time, Dates::Both)
}

fn check_dates(
    certificate: &X509Certificate<'_>,
    time: UnixTime,
    dates: Dates,
) -> Result<(), CertificateError> {
    let [not_before, not_after] = [certificate.validity.not_before, certificate.validity.not_after]
        .map(|date| UnixTime::since_unix_epoch(Duration::from_secs(date.timestamp().max(0).unsigned_abs())));
    if dates == Dates::Both && time < not_before {
        return Err(CertificateError::NotValidYetContext { time, not_before });
    }
    if dates != Dates::Neither && time > not_after {
        return Err(CertificateError::ExpiredContext { time, not_after });
    }
    Ok(())
}

fn check_extension(extension: &X509Extension<'_>) -> Result<(), CertificateError> {
    use ParsedExtension as Parsed;
    match extension.parsed_extension() {
        Parsed::NameConstraints(constraints) if !names::are_complete(constraints, extension.value) => {
            Err(refusal("invalid NameConstraints extension"))
        }
        Parsed::NameConstraints(constraints) if extension.critical && !names::are_known(constraints) => {
            Err(CertificateError::UnhandledCriticalExtension)
        }
        Parsed::BasicConstraints(_)
        | Parsed::KeyUsage(_)
        | Parsed::ExtendedKeyUsage(_)
        | Parsed::SubjectAlternativeName(_)
        | Parsed::NameConstraints(_)
        | Parsed::CRLDistributionPoints(_)
        | Parsed::CertificatePolicies(_)
        | Parsed::PolicyMappings(_)
        | Parsed::PolicyConstraints(_)
        | Parsed::InhibitAnyPolicy(_) => Ok(()),
        _ if extension.critical => Err(CertificateError::UnhandledCriticalExtension),
        // The accessors of the extensions that restrict a certificate report their errors.
        _ => Ok(()),
    }
}

/// Checks that `issuer` may issue the certificates of `path`.
fn check_issuer(
    issuer: &X509Certificate<'_>,
    is_root: bool,
    path: &[&X509Certificate<'_>],
) -> Result<(), CertificateError> {
    let malformed = |_| CertificateError::BadEncoding;
    let constraints = issuer.basic_constraints().map_err(malformed)?.map(|extension| extension.value);
    // Certificates of version 1 cannot say that they are CAs.
    let is_ca =
        constraints.map_or(is_root && issuer.version() != X509Version::V3, |constraints| constraints.ca);
    let may_sign = issuer.key_usage().map_err(malformed)?.is_none_or(|usage| usage.value.key_cert_sign());
    if !is_ca || !may_sign {
        return Err(refusal("certificate is not authorized to sign other certificates"));
    }
    let limit = constraints.and_then(|constraints| constraints.path_len_constraint);
    if limit.is_some_and(|limit| path.len() - 1 > limit as usize) {
        return Err(refusal("too many intermediates for path length constraint"));
    }
    match issuer.name_constraints().map_err(malformed)? {
        Some(constraints) => {
            path.iter().try_for_each(|issued| names::check_constraints(constraints.value, issued))
        }
        None => Ok(()),
    }
}
