//! Live watchers: watch all objects, or select them by label or field, disconnect, and resume at another server.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use http_body_util::BodyExt;
use hyper::body::Incoming;
use serde_json::Value;

use super::connection::{ApiConnection, ApiRequest, ApiResult, Credentials};
use super::objects::{self, COLLECTION};
use super::state::WorkloadState;
use crate::history::{Event, What};
use crate::sim::rng::SimRng;

/// Shortest and longest duration of a watch, milliseconds.
const STAY_MS: (u64, u64) = (500, 12_000);
/// Delay before the next attempt after a failed one.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Objects that a watcher selects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Selection {
    All,
    /// One group of keys at a time, by `labelSelector`.
    Label,
    /// One object at a time, by `fieldSelector` on its name.
    Field,
}

pub struct LiveWatcher {
    pub credentials: Credentials,
    pub servers: Vec<SocketAddr>,
    pub rng: SimRng,
    pub shared: Arc<WorkloadState>,
    pub selection: Selection,
}

/// Position from which a watcher resumes.
struct WatchPosition {
    /// Revision of the last event; `None` if a list must provide the start revision.
    from: Option<u64>,
    /// Key prefix of the selected objects; `None` selects all.
    only: Option<String>,
}

impl LiveWatcher {
    /// Watches until the last write of the run was received.
    pub async fn run(mut self) {
        let mut position = WatchPosition { from: None, only: None };
        loop {
            if self.is_selective() && (position.only.is_none() || self.rng.per_mille(300)) {
                let group = self.shared.round.load(std::sync::atomic::Ordering::Relaxed) * 6;
                let name = if self.selection == Selection::Field { objects::NAMES[0] } else { "" };
                let only = objects::key(group + self.rng.below(6), name);
                position = WatchPosition { from: None, only: Some(only) };
            }
            if self.shared.has_all(position.from, self.is_selective()) {
                return;
            }
            let member = self.rng.below(self.servers.len() as u64);
            if !self.watch(member, &mut position).await {
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
    }

    fn is_selective(&self) -> bool {
        self.selection != Selection::All
    }

    fn query(&self, position: &WatchPosition) -> String {
        match (&position.only, self.selection) {
            (Some(name), Selection::Field) => format!("fieldSelector=metadata.name%3D{name}&"),
            (Some(prefix), Selection::Label) => {
                format!("labelSelector=group%3D{}&", objects::group_of(prefix))
            }
            _ => String::new(),
        }
    }

    /// Runs one watch at one server. Returns false if it could not be started.
    async fn watch(&mut self, member: u64, position: &mut WatchPosition) -> bool {
        let mut connection = ApiConnection::new(&self.credentials, self.servers[member as usize]);
        let query = self.query(position);
        let from = match position.from {
            Some(from) => from,
            None => {
                let ApiResult::Response(200, list) =
                    connection.send(ApiRequest::get(format!("{COLLECTION}?{query}"))).await
                else {
                    return false;
                };
                let Some(revision) = objects::revision_of(&list) else { return false };
                revision
            }
        };
        let options = format!("watch=true&allowWatchBookmarks=true&timeoutSeconds=60&resourceVersion={from}");
        let Ok(response) =
            connection.open_stream(&ApiRequest::get(format!("{COLLECTION}?{query}{options}"))).await
        else {
            return false;
        };
        position.from = Some(from);
        if response.status() != 200 {
            return false;
        }
        let watch = self.shared.recorder.id();
        let prefix = position.only.clone().unwrap_or_default();
        self.shared.recorder.record(What::Watch { watch, member: member + 1, prefix, from, node: None });
        let stay = Duration::from_millis(self.rng.between(STAY_MS.0, STAY_MS.1));
        let follow = self.follow(watch, response.into_body(), position);
        let reason = tokio::time::timeout(stay, follow).await.unwrap_or_else(|_| "disconnected".to_owned());
        // Each write of this workload changes one object, so that every received revision is complete.
        self.shared.recorder.record(What::End { watch, reason, whole: true });
        true
    }

    /// Handles events until the stream ends. Returns the reason.
    async fn follow(&self, watch: u64, mut body: Incoming, position: &mut WatchPosition) -> String {
        let mut kept = Vec::new();
        loop {
            let frame = match body.frame().await {
                Some(Ok(frame)) => frame,
                Some(Err(error)) => return error.to_string(),
                None => return "ended".to_owned(),
            };
            kept.extend_from_slice(frame.data_ref().map_or(&[], |data| data));
            while let Some(end) = kept.iter().position(|byte| *byte == b'\n') {
                let line: Vec<u8> = kept.drain(..=end).collect();
                if let Err(reason) = self.handle(watch, &line, position) {
                    return reason;
                }
            }
            if self.shared.has_all(position.from, self.is_selective()) {
                return "end of the run".to_owned();
            }
        }
    }

    /// Records one line of the stream.
    fn handle(&self, watch: u64, line: &[u8], position: &mut WatchPosition) -> Result<(), String> {
        let line: Value = serde_json::from_slice(line).map_err(|e| e.to_string())?;
        let kind = line["type"].as_str().unwrap_or_default();
        let object = &line["object"];
        if kind == "ERROR" {
            // Usually 410 Gone: the next watch starts with a list.
            position.from = None;
            return Err(line.to_string());
        }
        let Some(revision) = objects::revision_of(object) else {
            return Err(format!("no revision in {line}"));
        };
        position.from = Some(revision);
        if kind == "BOOKMARK" {
            self.shared.recorder.record(What::Progress { watch, revision });
            return Ok(());
        }
        self.shared.recorder.record(What::Event(Event {
            watch,
            revision,
            key: objects::name_of(object),
            delete: kind == "DELETED",
            token: objects::token_of(object),
            previous: None,
            epoch: None,
        }));
        Ok(())
    }
}
