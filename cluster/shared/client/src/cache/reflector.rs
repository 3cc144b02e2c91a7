//! Reflector: the watch that keeps a cache, or another copy of a resource, current.

use crate::lenient::{self, Event};
use crate::requests::has_cause;
use api::json::reader;
use api::status::REVISION_TOO_LARGE;
use api::well_known::EARLY_BOOKMARK_HEADER;
use base::Backoff;
use futures::{AsyncBufReadExt, StreamExt};
use kube::{
    Client,
    api::{ListParams, WatchParams},
    core::{ListMeta, Request},
};
use serde::de::Error as _;
use std::{sync::Arc, time::Duration};
use tokio::sync::Notify;

/// Timeout of each watch. Its jitter keeps watches that were resumed together from being renewed together.
const WATCH_TIMEOUT: Backoff = Backoff::jittered(Duration::from_mins(10), Duration::from_mins(10));
/// Backoff before a failed watch is retried: the first, doubled up to the longest.
const BACKOFF: Backoff = Backoff::jittered(Duration::from_millis(50), Duration::from_secs(2));
/// A watch without any event for this long (servers send bookmarks in between) is restarted.
const IDLE_LIMIT: Duration = WATCH_TIMEOUT.longest().saturating_add(Duration::from_secs(5));
/// Annotation of the bookmark that ends the initial events of a streaming list.
const INITIAL_EVENTS_END: &str = "k8s.io/initial-events-end";

/// Status codes with which servers refuse a streaming list. Extension API servers may be too old for it, or have it disabled.
const NO_STREAMING_LIST: [u16; 3] = [400, 422, 500];

/// Receives the objects of a watch as JSON, one call after the other.
pub trait WatchHandler: Send + Sync {
    /// Starts a watch. If `is_list`, the following objects are a complete list until [`WatchHandler::end_list`].
    fn begin(&self, is_list: bool);
    /// Adds or changes an object. Returns its revision if it is not part of a list.
    fn put(&self, object: &str) -> Option<u64>;
    /// Removes an object. Returns its revision if it is not part of a list.
    fn delete(&self, object: &str) -> Option<u64>;
    /// Ends the list at `revision`: objects that it did not contain were deleted.
    fn end_list(&self, revision: u64);
    /// All changes up to this revision were delivered.
    fn advance_revision(&self, _revision: u64) {}
    /// A watch has failed; it is retried.
    fn watch_failed(&self, _error: kube::Error) {}
}

pub(crate) fn default_params() -> WatchParams {
    WatchParams { bookmarks: true, ..WatchParams::default() }
}

/// Replaces the timeout in the URL of a watch. `kube` allows less than five minutes.
fn with_timeout(url: &http::Uri, timeout: Duration) -> Result<http::Uri, http::Error> {
    let others = url.query().unwrap_or_default().split('&').filter(|own| !own.starts_with("timeoutSeconds="));
    let others = others.collect::<Vec<_>>().join("&");
    Ok(format!("{}?{others}&timeoutSeconds={}", url.path(), timeout.as_secs()).parse()?)
}

/// Watches one resource, or a selection of it.
pub(crate) struct Reflector {
    pub resource_url: String,
    pub client: Client,
    pub params: WatchParams,
    /// The first list is a quorum read. Later ones always are.
    pub is_consistent: bool,
    /// Header that asks for a part of each object.
    pub part_header: Option<&'static str>,
    /// Replaces the watch, or its backoff, by one with [`EARLY_BOOKMARK_HEADER`].
    pub restart: Arc<Notify>,
    pub handler: Arc<dyn WatchHandler>,
}

/// Reason for the end of one watch request.
enum WatchEnd {
    /// The server closed it normally, or nothing arrived for too long.
    Closed,
    /// The revision to resume from is not in the server's history: it is too old, or from before a restore.
    Expired,
    Failed(kube::Error),
}

/// Returns the metadata of a list, and its objects, which are not decoded yet.
fn split_list(text: &str) -> Result<(ListMeta, Vec<&str>), serde_json::Error> {
    let [metadata, items] =
        reader::members(text, ["metadata", "items"]).map_err(serde_json::Error::custom)?;
    let metadata =
        serde_json::from_str(metadata.ok_or_else(|| serde_json::Error::missing_field("metadata"))?)?;
    let items = items.filter(|items| *items != "null").unwrap_or("[]");
    Ok((metadata, reader::elements(items).map_err(serde_json::Error::custom)?))
}

impl Reflector {
    pub async fn run(mut self) {
        let mut backoff = BACKOFF;
        let mut resume: Option<u64> = None;
        let mut newest = None;
        let mut wants_bookmark = false;
        loop {
            let began = tokio::time::Instant::now();
            let end = tokio::select! {
                end = self.watch(&mut resume, wants_bookmark) => end,
                () = self.restart.notified() => {
                    wants_bookmark = true;
                    continue;
                }
            };
            let end = match end {
                WatchEnd::Failed(kube::Error::Api(status))
                    if resume.is_none() && NO_STREAMING_LIST.contains(&status.code) =>
                {
                    self.list(&mut resume).await.map_or_else(classify_error, |()| WatchEnd::Closed)
                }
                end => end,
            };
            // The revision of an idle cluster does not advance.
            let has_lasted = matches!(end, WatchEnd::Closed) && began.elapsed() > BACKOFF.longest();
            if resume.is_some() && (resume != newest || has_lasted) {
                newest = resume;
                backoff.reset();
            }
            match end {
                WatchEnd::Closed => {}
                // Another server may lag behind the state that was delivered.
                WatchEnd::Expired => (resume, self.is_consistent) = (None, true),
                WatchEnd::Failed(error) => {
                    let resource = &self.resource_url;
                    match &error {
                        kube::Error::Api(status) => {
                            tracing::warn!(resource, %status.message, code = status.code, "watch refused");
                        }
                        error => tracing::debug!(resource, %error, "watch failed"),
                    }
                    self.handler.watch_failed(error);
                }
            }
            wants_bookmark |=
                tokio::time::timeout(backoff.next_delay(), self.restart.notified()).await.is_ok();
        }
    }

    /// Sends one watch request, starting from `resume` or with a complete list.
    async fn watch(&self, resume: &mut Option<u64>, wants_bookmark: bool) -> WatchEnd {
        let mut params = self.params.clone();
        params.send_initial_events = resume.is_none();
        let newest = if self.is_consistent { "" } else { "0" };
        let from = resume.map_or_else(|| newest.to_owned(), |r| r.to_string());
        let request = Request::new(&self.resource_url).watch(&params, &from);
        let mut request = match request.map_err(kube::Error::BuildRequest) {
            Ok(request) => request,
            Err(error) => return classify_error(error),
        };
        match with_timeout(request.uri(), WATCH_TIMEOUT.delay_after(1)) {
            Ok(url) => *request.uri_mut() = url,
            Err(error) => return classify_error(kube::Error::HttpError(error)),
        }
        if let Some(header) = self.part_header {
            request.headers_mut().insert(header, http::HeaderValue::from_static("true"));
        }
        if wants_bookmark {
            request.headers_mut().insert(EARLY_BOOKMARK_HEADER, http::HeaderValue::from_static("true"));
        }
        let body = match self.client.request_stream(request).await {
            Ok(body) => body,
            Err(error) => return classify_error(error),
        };
        let mut lines = std::pin::pin!(body.lines());
        let mut is_list = resume.is_none();
        self.handler.begin(is_list);
        loop {
            let line = match tokio::time::timeout(IDLE_LIMIT, lines.next()).await {
                Err(_) | Ok(None) => return WatchEnd::Closed,
                Ok(Some(Err(error))) => return classify_error(kube::Error::ReadEvents(error)),
                Ok(Some(Ok(line))) => line,
            };
            // A list from a server in this process never has to wait, and would keep the thread until its end.
            tokio::task::coop::consume_budget().await;
            match lenient::event(&line) {
                Ok(Some(event)) => self.apply(event, &mut is_list, resume),
                Ok(None) => {}
                Err(error) => return classify_error(error),
            }
        }
    }

    /// Gets all objects with an ordinary list request.
    async fn list(&self, resume: &mut Option<u64>) -> Result<(), kube::Error> {
        let WatchParams { label_selector, field_selector, .. } = self.params.clone();
        let params = ListParams { label_selector, field_selector, ..ListParams::default() };
        let request = Request::new(&self.resource_url).list(&params).map_err(kube::Error::BuildRequest)?;
        let Ok(text) = tokio::time::timeout(IDLE_LIMIT, self.client.request_text(request)).await else {
            return Err(kube::Error::ReadEvents(std::io::ErrorKind::TimedOut.into()));
        };
        let text = text?;
        let (metadata, items) = split_list(&text).map_err(kube::Error::SerdeError)?;
        let revision = metadata.resource_version.and_then(|version| version.parse().ok()).unwrap_or(0);
        self.handler.begin(true);
        for object in items {
            self.handler.put(object);
        }
        self.handler.end_list(revision);
        self.advance(revision, resume);
        Ok(())
    }

    fn apply(&self, event: Event<'_>, is_list: &mut bool, resume: &mut Option<u64>) {
        let revision = match event {
            Event::Put(object) => self.handler.put(object),
            Event::Deleted(object) => self.handler.delete(object),
            Event::Bookmark(bookmark) => {
                if *is_list && !bookmark.metadata.annotations.contains_key(INITIAL_EVENTS_END) {
                    return;
                }
                let revision = bookmark.metadata.resource_version.parse().unwrap_or(0);
                if std::mem::take(is_list) {
                    self.handler.end_list(revision);
                }
                Some(revision)
            }
        };
        if let Some(revision) = revision {
            self.advance(revision, resume);
        }
    }

    fn advance(&self, revision: u64, resume: &mut Option<u64>) {
        *resume = Some(resume.unwrap_or(0).max(revision));
        // An empty cluster is at revision 0; its list is complete nevertheless.
        self.handler.advance_revision(revision.max(1));
    }
}

fn classify_error(error: kube::Error) -> WatchEnd {
    match &error {
        kube::Error::Api(status) if status.code == 410 || has_cause(status, REVISION_TOO_LARGE) => {
            WatchEnd::Expired
        }
        _ => WatchEnd::Failed(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_watch_has_one_timeout_and_keeps_its_other_parameters() {
        let url = "/pods?watch=true&timeoutSeconds=290&labelSelector=timeoutSeconds%3D1".parse().unwrap();
        let expected = "/pods?watch=true&labelSelector=timeoutSeconds%3D1&timeoutSeconds=500";
        assert_eq!(with_timeout(&url, Duration::from_secs(500)).unwrap(), expected);
    }

    #[test]
    fn a_list_needs_metadata_but_no_items() {
        let split = |text| split_list(text).ok().map(|(metadata, items)| (metadata.resource_version, items));
        let whole = r#"{"items":[{"a":[]}, {}],"metadata":{"resourceVersion":"7"}}"#;
        assert_eq!(split(whole), Some((Some("7".into()), vec![r#"{"a":[]}"#, "{}"])));
        for empty in [r#"{"metadata":{}}"#, r#"{"metadata":{},"items":null}"#] {
            assert_eq!(split(empty), Some((None, Vec::new())), "{empty}");
        }
        for invalid in [r#"{"items":[]}"#, r#"{"metadata":{},"items":{}}"#, &whole[..whole.len() - 1]] {
            assert_eq!(split(invalid), None, "{invalid}");
        }
    }
}
