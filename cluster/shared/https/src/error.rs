//! Failures of requests, with Go's messages where users know them from Kubernetes.

use std::error::Error;
use std::fmt::Display;
use std::io::{self, ErrorKind};

use base::LogLimit;
use rustls::CertificateError;
use rustls_pki_types::UnixTime;
use x509_parser::time::ASN1Time;

/// Start of rustls' message for an alert. HTTP/2 passes on only the text of an error.
const ALERT: &str = "received fatal alert: ";
/// End of the HTTP client's message if a proxy has refused CONNECT. The client discards the proxy's response.
pub const PROXY_REFUSED: &str = "tunnel error: unsuccessful";
/// Alerts and their meanings.
const ALERTS: [(&str, &str); 4] = [
    (
        "CertificateExpired",
        "by the other side's clock, this side's certificate has expired or is not yet valid",
    ),
    ("UnknownCA", "the other side does not trust the CA of this side's certificate"),
    ("BadCertificate", "the other side refuses the CA, the names or the dates of this side's certificate"),
    ("CertificateRequired", "the other side requires a client certificate"),
];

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
        known.unwrap_or_else(|| match describe(error) {
            text if text.ends_with(PROXY_REFUSED) => HttpsError::Transport(
                "the HTTP proxy refuses the connection, or cannot make it; the proxy's log has the reason"
                    .to_owned(),
            ),
            text => HttpsError::Transport(text),
        })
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

/// Like [`describe`], and adds the meaning of a refused certificate or of a TLS alert.
pub fn explain(error: &(dyn Error + 'static)) -> String {
    let text = describe(error);
    let own = causes(error).find_map(|cause| match cause.downcast_ref::<rustls::Error>() {
        Some(rustls::Error::InvalidCertificate(why)) => Some(certificate_problem(why)),
        _ => None,
    });
    let alert = ALERTS.iter().find(|(name, _)| text.contains(&format!("{ALERT}{name}")));
    let is_plain = text.contains("InvalidContentType").then_some("the other side does not use TLS");
    match own.as_deref().or(alert.map(|(_, meaning)| *meaning)).or(is_plain) {
        Some(meaning) => format!("{text} ({meaning})"),
        None => text,
    }
}

/// Logs the failure of a connection. Failures of TLS are warnings, at a limited rate; a connection that only ends is not.
pub fn log_failure(peer: &dyn Display, error: &(dyn Error + 'static)) {
    static LIMIT: LogLimit = LogLimit::new();
    let reason = explain(error);
    let is_tls = reason.contains(ALERT) || causes(error).any(|cause| cause.is::<rustls::Error>());
    if is_tls && LIMIT.allows() {
        tracing::warn!(%peer, reason, "TLS connection failed");
    } else {
        tracing::debug!(%peer, reason, "connection failed");
    }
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
        CertificateError::ExpiredContext { time, not_after } => date_problem(*time, "after", *not_after),
        CertificateError::NotValidYetContext { time, not_before } => {
            date_problem(*time, "before", *not_before)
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

fn date_problem(now: UnixTime, relation: &str, limit: UnixTime) -> String {
    let [now, limit] = [now, limit].map(|time| match ASN1Time::from_timestamp(time.as_secs() as i64) {
        Ok(parsed) => {
            let at = parsed.to_datetime();
            format!("{}T{:02}:{:02}:{:02}Z", at.date(), at.hour(), at.minute(), at.second())
        }
        Err(_) => time.as_secs().to_string(),
    });
    format!("certificate has expired or is not yet valid: current time {now} is {relation} {limit}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_sides_of_a_failed_handshake_name_the_cause() {
        let [time, not_after] =
            [86_400, 61].map(|s| UnixTime::since_unix_epoch(std::time::Duration::from_secs(s)));
        let refusal = rustls::Error::from(CertificateError::ExpiredContext { time, not_after });
        let own = explain(&io::Error::other(refusal));
        assert!(own.contains("current time 1970-01-02T00:00:00Z is after 1970-01-01T00:01:01Z"), "{own}");
        let alert = rustls::Error::AlertReceived(rustls::AlertDescription::CertificateExpired);
        let other = explain(&io::Error::other(alert.to_string()));
        assert!(other.contains("by the other side's clock"), "{other}");
    }
}
