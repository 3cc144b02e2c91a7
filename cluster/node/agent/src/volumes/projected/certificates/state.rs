//! State of one pod certificate: decides on requests, renewals and events. Pure.

use std::collections::BTreeSet;
use std::time::Duration;

use base::Backoff;
use client::newer_kinds::PodCertificateRequest;
use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};

/// Maximum number of `podCertificate` sources in a pod.
pub const MAX_PER_POD: usize = 32;
/// Maximum random delay of a renewal, so that pods that started together do not renew together.
pub const MAX_JITTER: SignedDuration = SignedDuration::from_mins(5);
/// Shortest use of a certificate. With a wrong clock, every new one may be due for renewal.
const MIN_USE: SignedDuration = SignedDuration::from_mins(1);
/// Delay of a renewal that causes a warning.
const OVERDUE: SignedDuration = SignedDuration::from_mins(10);
/// Age at which a missing request counts as deleted at any revision: a restore of the cluster lowers the revision.
const ABANDON_AFTER: SignedDuration = SignedDuration::from_mins(10);
/// Delay after the first attempt to create a request. It doubles with each one, until a certificate is issued.
const BACKOFF: Backoff = Backoff::exact(Duration::from_millis(500), Duration::from_mins(1));

/// A private key and its certificate chain, in PEM.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Credential {
    pub key: String,
    pub chain: String,
}

/// Reason for which a pod has no certificate.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CertificateError {
    #[error("credential bundle is not issued yet")]
    NotIssued,
    #[error("credential bundle is not issued yet: {0}")]
    NotRequested(String),
    #[error("PodCertificateRequest was permanently {verdict}: reason={reason:?} message={message:?}")]
    Refused { verdict: &'static str, reason: String, message: String },
    #[error("a pod can have at most {MAX_PER_POD} podCertificate sources")]
    TooMany,
}

/// Part of the state that outlives the agent.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Saved {
    pub issued: Option<Issued>,
    pub pending: Option<Pending>,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Issued {
    credential: Credential,
    refresh_at: Timestamp,
    not_after: Timestamp,
}

/// A request without a certificate. A denied or failed one stays here until it is deleted.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Pending {
    pub name: String,
    pub key: String,
    /// Revision of its creation.
    pub revision: u64,
    pub created_at: Timestamp,
}

/// The pending request in the node's cache.
#[derive(Clone, Copy, Default)]
pub struct Observed<'a> {
    pub request: Option<&'a PodCertificateRequest>,
    /// Revision up to which the cache is complete; `None` before a server has sent a list.
    pub revision: Option<u64>,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// Reasons and messages of warning events.
    pub warnings: Vec<(&'static str, String)>,
    /// Time at which to create a request; `None` while one is pending.
    pub request_at: Option<Timestamp>,
}

#[derive(Default)]
pub struct State {
    pub saved: Saved,
    error: Option<CertificateError>,
    /// Attempts to create a request since the last certificate.
    attempts: u32,
    retry_at: Option<Timestamp>,
    /// Reasons of the warnings about the current certificate's age.
    reported: BTreeSet<&'static str>,
}

impl State {
    pub fn new(saved: Saved) -> Self {
        State { saved, ..State::default() }
    }

    /// Returns the last issued certificate, even if it has expired or its renewal has failed.
    pub fn credential(&self) -> Result<Credential, CertificateError> {
        let issued = self.saved.issued.as_ref().map(|issued| issued.credential.clone());
        issued.ok_or_else(|| self.error.clone().unwrap_or(CertificateError::NotIssued))
    }

    /// Records an attempt to create a request.
    pub fn requested(&mut self, result: Result<Pending, String>, now: Timestamp) {
        self.attempts = self.attempts.saturating_add(1);
        self.retry_at = Some(now + BACKOFF.delay_after(self.attempts));
        (self.saved.pending, self.error) = match result {
            Ok(pending) => (Some(pending), None),
            Err(error) => (None, Some(CertificateError::NotRequested(error))),
        };
    }

    /// Applies the signer's response, and returns the next actions. `jitter` delays the renewal of a new certificate.
    pub fn step(&mut self, observed: Observed<'_>, now: Timestamp, jitter: SignedDuration) -> Plan {
        let mut warnings = Vec::new();
        match observed.request {
            Some(request) => warnings.extend(self.apply_response(request, now, jitter)),
            None => drop(self.saved.pending.take_if(|pending| is_deleted(pending, observed.revision, now))),
        }
        if let Some(issued) = &self.saved.issued {
            for (since, reason, message) in [
                (
                    after(issued.refresh_at, OVERDUE),
                    "CertificateOverdueForRefresh",
                    "PodCertificate refresh overdue",
                ),
                (issued.not_after, "CertificateExpired", "PodCertificate expired"),
            ] {
                if now > since && self.reported.insert(reason) {
                    warnings.push((reason, message.to_owned()));
                }
            }
        }
        let refresh_at = self.saved.issued.as_ref().map(|issued| issued.refresh_at);
        // The clock may have been set back since the last attempt.
        self.retry_at = self.retry_at.map(|at| at.min(now + BACKOFF.longest()));
        let request_at = self.saved.pending.is_none().then(|| refresh_at.max(self.retry_at).unwrap_or(now));
        Plan { warnings, request_at }
    }

    /// Returns the warning about a new denial or failure.
    fn apply_response(
        &mut self,
        request: &PodCertificateRequest,
        now: Timestamp,
        jitter: SignedDuration,
    ) -> Option<(&'static str, String)> {
        let status = &request.status;
        let condition = |kind: &str| status.conditions.iter().flatten().find(|c| c.type_ == kind);
        if condition("Issued").is_some() {
            let chain = normalize(status.certificate_chain.as_deref()?);
            let begin = status.begin_refresh_at.as_ref()?.0;
            let not_after = status.not_after.as_ref()?.0;
            let refresh_at = after(begin, jitter).max(now + MIN_USE);
            let credential = Credential { key: self.saved.pending.take()?.key, chain };
            *self = State::new(Saved {
                issued: Some(Issued { credential, refresh_at, not_after }),
                pending: None,
            });
            return None;
        }
        let (kind, verdict, verb, condition) =
            [("Denied", "denied", "was denied"), ("Failed", "failed", "failed")]
                .into_iter()
                .find_map(|(kind, verdict, verb)| Some((kind, verdict, verb, condition(kind)?)))?;
        let reason = condition.reason.clone();
        let message = condition.message.clone();
        let name = client::ObjectKey::from_object(request);
        let warning = format!("PodCertificateRequest {name} {verb}, reason={reason:?}, message={message:?}");
        let is_new = self.error.replace(CertificateError::Refused { verdict, reason, message }).is_none();
        is_new.then_some((kind, warning))
    }
}

/// Removes comments from a chain. The API server has validated it.
fn normalize(chain: &str) -> String {
    match api::formats::pem::blocks(chain) {
        Ok(blocks) => blocks.iter().map(|block| pki::pem("CERTIFICATE", &block.der)).collect(),
        Err(_) => chain.to_owned(),
    }
}

/// Saturates: a signer may name the end of the year 9999.
fn after(at: Timestamp, delay: SignedDuration) -> Timestamp {
    at.checked_add(delay).unwrap_or(Timestamp::MAX)
}

fn is_deleted(pending: &Pending, revision: Option<u64>, now: Timestamp) -> bool {
    revision.is_some_and(|revision| revision >= pending.revision || now > pending.created_at + ABANDON_AFTER)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{from_value, json};

    const JITTER: SignedDuration = SignedDuration::from_secs(7);

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    fn request(state: &mut State, key: &str, second: i64) {
        let pending = Pending { name: "r".into(), key: key.into(), revision: 5, created_at: at(second) };
        state.requested(Ok(pending), at(second));
    }

    /// Responds with a condition. A certificate is due for renewal at 1000, and expires at 3600.
    fn respond(state: &mut State, kind: &str, second: i64) -> Plan {
        let condition = json!({"type": kind, "status": "True", "reason": "R", "message": "m", "lastTransitionTime": at(0)});
        let chain = format!("comment\n{}", pki::pem("CERTIFICATE", b"c"));
        let status = json!({"conditions": [condition], "certificateChain": chain, "beginRefreshAt": at(1000), "notAfter": at(3600)});
        let request =
            from_value(json!({"metadata": {"namespace": "ns", "name": "r"}, "status": status})).unwrap();
        state.step(Observed { request: Some(&request), revision: Some(6) }, at(second), JITTER)
    }

    fn key(state: &State) -> Result<String, String> {
        state.credential().map(|credential| credential.key).map_err(|error| error.to_string())
    }

    #[test]
    fn the_old_certificate_stays_until_its_renewal_is_issued() {
        let mut state = State::default();
        assert_eq!(state.step(Observed::default(), at(0), JITTER).request_at, Some(at(0)));
        request(&mut state, "first", 0);
        assert_eq!(key(&state), Err("credential bundle is not issued yet".into()));
        assert_eq!(respond(&mut state, "Issued", 1), Plan { warnings: vec![], request_at: Some(at(1007)) });
        assert_eq!(state.credential().unwrap().chain, pki::pem("CERTIFICATE", b"c"));

        state.requested(Err("no server".into()), at(1007));
        assert_eq!(key(&state), Ok("first".into()));
        request(&mut state, "second", 1008);
        for (second, expected) in [
            (1009, vec!["Denied"]),
            (1608, vec!["CertificateOverdueForRefresh"]),
            (3601, vec!["CertificateExpired"]),
            (3602, vec![]),
        ] {
            let plan = respond(&mut state, "Denied", second);
            assert_eq!(Vec::from_iter(plan.warnings.iter().map(|(reason, _)| *reason)), expected);
            assert_eq!((plan.request_at, key(&state)), (None, Ok("first".into())));
        }
        request(&mut state, "third", 4000);
        assert_eq!(respond(&mut state, "Issued", 4000).request_at, Some(at(4060)), "not due at once");
        assert_eq!(key(&state), Ok("third".into()));
    }

    #[test]
    fn refusals_are_reported_once_in_the_words_of_the_kubelet() {
        for (kind, verb, verdict) in [("Denied", "was denied", "denied"), ("Failed", "failed", "failed")] {
            let mut state = State::default();
            request(&mut state, "k", 0);
            let warning = format!(r#"PodCertificateRequest ns/r {verb}, reason="R", message="m""#);
            assert_eq!(
                respond(&mut state, kind, 1),
                Plan { warnings: vec![(kind, warning)], request_at: None }
            );
            assert_eq!(respond(&mut state, kind, 2), Plan::default());
            let error = format!(r#"PodCertificateRequest was permanently {verdict}: reason="R" message="m""#);
            assert_eq!(key(&state), Err(error));
        }
    }

    #[test]
    fn a_missing_request_is_made_again_if_it_was_deleted() {
        for (revision, second, expected) in
            [(None, 9999, false), (Some(4), 1, false), (Some(5), 1, true), (Some(4), 601, true)]
        {
            let mut state = State::default();
            request(&mut state, "k", 0);
            let plan = state.step(Observed { request: None, revision }, at(second), JITTER);
            assert_eq!(plan.request_at.is_some(), expected, "{revision:?} {second}");
        }
    }

    #[test]
    fn repeated_requests_slow_down() {
        let mut state = State::default();
        for expected_ms in [500, 1000, 2000, 4000, 8000, 16_000, 32_000, 60_000, 60_000] {
            request(&mut state, "k", 0);
            let plan = state.step(Observed { request: None, revision: Some(6) }, at(0), JITTER);
            assert_eq!(plan.request_at.map(Timestamp::as_millisecond), Some(expected_ms));
        }
    }

    #[test]
    fn a_restarted_agent_continues_with_the_certificate_and_the_request() {
        let mut state = State::default();
        request(&mut state, "first", 0);
        respond(&mut state, "Issued", 1);
        request(&mut state, "second", 1007);
        let mut state = State::new(from_value(json!(state.saved)).unwrap());
        assert_eq!(state.step(Observed::default(), at(1008), JITTER), Plan::default());
        assert_eq!(key(&state), Ok("first".into()));
        respond(&mut state, "Issued", 1009);
        assert_eq!(key(&state), Ok("second".into()));
    }
}
