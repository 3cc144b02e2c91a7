//! Failures of requests, with Go's messages where users know them from Kubernetes.

use std::error::Error;
use std::io::{self, ErrorKind};

use rustls::CertificateError;

/// Reason why there is no response.
#[derive(Clone, Debug, thiserror::Error)]
pub enum HttpsError {
    #[error("dial tcp {at}: {why}")]
    Connect { at: String, why: String },
    #[error("tls: failed to verify certificate: x509: {}", certificate_problem(.0))]
    Certificate(CertificateError),
    #[error("the response is larger than {limit} bytes")]
    TooLarge { limit: usize },
    /// A setting or the request is invalid.
    #[error("{0}")]
    Invalid(String),
    #[error("{0}")]
    Transport(String),
}

impl HttpsError {
    /// Returns the error of a TCP connection to `at`.
    pub fn connect(at: String, error: &io::Error) -> HttpsError {
        let is_refused = error.kind() == ErrorKind::ConnectionRefused;
        HttpsError::Connect {
            at,
            why: if is_refused { "connect: connection refused".to_owned() } else { error.to_string() },
        }
    }

    /// Classifies the error of a library by its causes. `at`: host and port of the server or its proxy.
    pub fn from_causes(error: &(dyn Error + 'static), at: &str) -> HttpsError {
        let known = causes(error).find_map(|cause| {
            if let Some(rustls::Error::InvalidCertificate(why)) = cause.downcast_ref() {
                return Some(HttpsError::Certificate(why.clone()));
            }
            match cause.downcast_ref::<io::Error>().map(|error| (error, error.kind())) {
                Some((error, ErrorKind::ConnectionRefused)) => {
                    Some(HttpsError::connect(at.to_owned(), error))
                }
                Some((_, ErrorKind::ConnectionReset)) => {
                    Some(HttpsError::Transport("connection reset by peer".to_owned()))
                }
                _ => cause.downcast_ref::<HttpsError>().cloned(),
            }
        });
        known.unwrap_or_else(|| HttpsError::Transport(describe(error)))
    }
}

/// Formats an error with its causes: the outermost one often says only that something failed.
pub fn describe(error: &(dyn Error + 'static)) -> String {
    causes(error).map(ToString::to_string).fold(String::new(), |text, cause| match text.contains(&cause) {
        true => text,
        false if text.is_empty() => cause,
        false => format!("{text}: {cause}"),
    })
}

fn causes<'e>(error: &'e (dyn Error + 'static)) -> impl Iterator<Item = &'e (dyn Error + 'static)> {
    // `io::Error::source` skips the error that it wraps.
    std::iter::successors(Some(error), |&error| match error.downcast_ref::<io::Error>() {
        Some(io) => io.get_ref().map(|inner| inner as &(dyn Error + 'static)),
        None => error.source(),
    })
}

/// Describes a refused certificate in the words of Go.
pub fn certificate_problem(why: &CertificateError) -> String {
    match why {
        CertificateError::UnknownIssuer => "certificate signed by unknown authority".to_owned(),
        CertificateError::Expired | CertificateError::NotValidYet => {
            "certificate has expired or is not yet valid".to_owned()
        }
        CertificateError::InvalidPurpose => "certificate specifies an incompatible key usage".to_owned(),
        CertificateError::UnhandledCriticalExtension => "unhandled critical extension".to_owned(),
        CertificateError::BadSignature => "invalid signature".to_owned(),
        CertificateError::BadEncoding => "malformed certificate".to_owned(),
        CertificateError::Other(reason) => reason.to_string(),
        CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
            format!("certificate is not valid for the requested name: {why}")
        }
        other => other.to_string(),
    }
}
