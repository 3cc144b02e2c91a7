//! Pagination of lists with `limit` and `continue`. All pages have the same revision. If it was compacted, the client
//! may continue from the last key at the newest revision, which makes the list inconsistent.

use api::Status;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::request::VersionMatch;
use crate::verbs::call::Call;
use registry::failure::expired;
use registry::request::offload;
use registry::storage::{Revision, View};

/// Content of a continue token.
#[derive(Serialize, Deserialize)]
struct ContinueToken {
    v: String,
    /// [`LATEST_REVISION`], or the revision of the previous pages.
    rv: i64,
    /// Last key of the previous page.
    start: String,
    /// Time of the previous page, in seconds since the Unix epoch.
    issued: i64,
}

/// Age at which a token expires, as with the compaction of Kubernetes. The history of an idle cluster is much longer.
const TOKEN_LIFETIME_S: i64 = 300;

/// Revision in a token that continues at the newest one.
const LATEST_REVISION: i64 = -1;

/// A view that is older by this number of revisions is reconstructed outside of the runtime's worker threads.
const HEAVY_REVISIONS: u64 = 1000;

const EXPIRED_MESSAGE: &str = "The provided continue parameter is too old to display a consistent list result. \
You can start a new list without the continue parameter, or use the continue token in this response to \
retrieve the remainder of the results. Continuing with the provided token results in an inconsistent list \
- objects that were created, modified, or deleted between the time the first chunk was returned and now \
may show up in the list.";

impl ContinueToken {
    fn new(rv: i64, start: &str) -> Self {
        Self { v: "meta.k8s.io/v1".into(), rv, start: start.to_owned(), issued: Timestamp::now().as_second() }
    }

    /// A token for the newest revision does not expire.
    fn is_expired(&self, newest: Revision, now_s: i64) -> bool {
        Revision::try_from(self.rv).is_ok_and(|revision| revision < newest)
            && now_s.saturating_sub(self.issued) >= TOKEN_LIFETIME_S
    }

    fn expired_error(&self) -> Status {
        Status::expired(EXPIRED_MESSAGE).with_continue(Self::new(LATEST_REVISION, &self.start).encode())
    }

    fn decode(text: &str) -> Option<Self> {
        let bytes = URL_SAFE_NO_PAD.decode(text.trim_end_matches('=')).ok()?;
        serde_json::from_slice(&bytes).ok()
    }

    fn encode(&self) -> String {
        // A struct of strings and numbers always serializes.
        URL_SAFE_NO_PAD.encode(serde_json::to_vec(self).unwrap_or_default())
    }
}

/// Start and size of a page.
pub(crate) struct Page {
    pub view: View,
    pub after: Option<String>,
    /// `None`: unlimited.
    pub limit: Option<usize>,
}

/// Returns the maximum number of objects that the client requests; 0 and an unset limit mean all.
pub(crate) fn requested_limit(call: &Call) -> Result<Option<usize>, Status> {
    let limit = call.request.query.number("limit")?;
    Ok(limit.filter(|l| *l > 0).map(|l| usize::try_from(l).unwrap_or(usize::MAX)))
}

impl Page {
    pub(crate) async fn from_request(call: &Call) -> Result<Self, Status> {
        let query = &call.request.query;
        let limit = requested_limit(call)?;
        let version = query.resource_version()?;
        let version_match = query.version_match()?;
        let token = query.get("continue");
        if !token.is_empty() {
            return Self::from_continue_token(call, token, version, version_match, limit).await;
        }
        let view = match (version, version_match) {
            (None, Some(_)) => {
                return Err(version_match_error(
                    "resourceVersionMatch is forbidden unless resourceVersion is provided",
                ));
            }
            (Some(0), Some(VersionMatch::Exact)) => {
                return Err(version_match_error(
                    "resourceVersionMatch \"exact\" is forbidden for resourceVersion \"0\"",
                ));
            }
            (Some(exact), Some(VersionMatch::Exact)) => Self::view_at_revision(call, exact).await?,
            (Some(exact), None) if limit.is_some() && exact > 0 => {
                Self::view_at_revision(call, exact).await?
            }
            _ => call.view().await?,
        };
        Ok(Self { view, after: None, limit })
    }

    async fn view_at_revision(call: &Call, revision: Revision) -> Result<View, Status> {
        // Waits until the revision exists on this replica, and refuses one that does not exist yet.
        let newest = call.view_not_older(revision).await?;
        let is_heavy = newest.revision().saturating_sub(revision) >= HEAVY_REVISIONS;
        offload::run_blocking_if(is_heavy, || call.store().view_at(revision)).map_err(|c| expired(&c))
    }

    async fn from_continue_token(
        call: &Call,
        token: &str,
        version: Option<Revision>,
        version_match: Option<VersionMatch>,
        limit: Option<usize>,
    ) -> Result<Self, Status> {
        if version_match.is_some() {
            return Err(version_match_error("resourceVersionMatch is forbidden when continue is provided"));
        }
        if version.is_some_and(|v| v != 0) {
            return Err(Status::bad_request(
                "specifying resource version is not allowed when using continue",
            ));
        }
        let token =
            ContinueToken::decode(token).ok_or_else(|| Status::bad_request("continue key is not valid"))?;
        let newest = call.store().local_view().await?.revision();
        if token.is_expired(newest, Timestamp::now().as_second()) {
            return Err(token.expired_error());
        }
        let view = match Revision::try_from(token.rv) {
            Ok(revision) => {
                let view = Self::view_at_revision(call, revision).await;
                view.map_err(|error| match error.code {
                    410 => token.expired_error(),
                    _ => error,
                })?
            }
            Err(_) => call.store().fresh_view().await?,
        };
        Ok(Self { view, after: Some(token.start), limit })
    }

    /// Returns the token that continues after `last`.
    pub(crate) fn token_after(&self, last: &str) -> String {
        let revision = i64::try_from(self.view.revision()).unwrap_or(LATEST_REVISION);
        ContinueToken::new(revision, last).encode()
    }
}

fn version_match_error(message: &str) -> Status {
    Status::failure(
        422,
        "Invalid",
        format!("ListOptions.meta.k8s.io \"\" is invalid: resourceVersionMatch: Forbidden: {message}"),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_old_token_expires_once_the_store_has_changed() {
        for (rv, age_s, expected) in [
            (7, 299, false),
            (7, 300, true),
            (7, -900, false),
            (8, 900, false),
            (LATEST_REVISION, 900, false),
        ] {
            let token = ContinueToken::decode(&ContinueToken::new(rv, "a").encode()).unwrap();
            assert_eq!(token.is_expired(8, token.issued + age_s), expected, "{rv} {age_s}");
        }
    }
}
