//! `/logSearch`: search in the logs of all pods of this node, for the API servers.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{Response, StatusCode, Uri};
use jiff::Timestamp;
use observe::logs::{MAX_LIMIT, Newest, Query};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

use super::response::{self, Body};
use crate::logs::{RetainedLogs, WRITE_DELAY};

const FOLLOW_INTERVAL: Duration = Duration::from_millis(500);
/// Searches that compile their pattern or read files at the same time. Further ones wait: the threads for file operations also start pods.
const MAX_SEARCHES: usize = 2;

#[derive(Clone)]
pub struct LogSearch {
    logs: RetainedLogs,
    permits: Arc<Semaphore>,
}

impl LogSearch {
    pub fn new(logs: RetainedLogs) -> Self {
        Self { logs, permits: Arc::new(Semaphore::new(MAX_SEARCHES)) }
    }

    pub(super) async fn serve(&self, uri: &Uri) -> Response<Body> {
        let text = uri.query().unwrap_or_default().to_owned();
        let query = match self.parse(text).await {
            Some(Ok(query)) => query,
            Some(Err(reason)) => return response::text(StatusCode::BAD_REQUEST, &reason),
            None => return response::text(StatusCode::INTERNAL_SERVER_ERROR, "cannot parse the search"),
        };
        let (own, (sender, pieces)) = (self.clone(), mpsc::channel(1));
        tokio::spawn(async move {
            tokio::select! {
                _ = own.send_lines(query, &sender) => {}
                () = sender.closed() => {}
            }
        });
        response::stream(pieces)
    }

    async fn parse(&self, text: String) -> Option<Result<Query, String>> {
        let parse = move || {
            let pairs: Vec<_> = form_urlencoded::parse(text.as_bytes()).collect();
            Query::parse(pairs.iter().map(|(name, value)| (&**name, &**value)))
        };
        run_with(self.permits.clone().acquire_owned().await.ok()?, parse).await
    }

    /// Returns `None` if the client has gone.
    async fn send_lines(&self, mut query: Query, out: &mpsc::Sender<Bytes>) -> Option<()> {
        if !query.follow {
            return out.send(self.search(query).await?.into_lines(true).into()).await.ok();
        }
        query.limit = MAX_LIMIT;
        loop {
            tokio::time::sleep(FOLLOW_INTERVAL).await;
            query.until = query.since.max(Some(Timestamp::now() - WRITE_DELAY));
            let mut found = self.search(query.clone()).await?;
            if found.is_full() {
                found.warnings.push(format!("node {} skips lines: too many match", self.logs.node_name));
            }
            let lines = found.into_lines(false);
            if !lines.is_empty() {
                out.send(lines.into()).await.ok()?;
            }
            query.since = query.until;
        }
    }

    async fn search(&self, query: Query) -> Option<Newest> {
        let permit = self.permits.clone().acquire_owned().await.ok()?;
        let logs = self.logs.snapshot();
        run_with(permit, move || logs.search(&query)).await
    }
}

/// Runs work outside of the workers. It keeps the permit until it ends, also if the client has gone.
async fn run_with<T: Send + 'static>(
    permit: OwnedSemaphorePermit,
    work: impl FnOnce() -> T + Send + 'static,
) -> Option<T> {
    let work = move || {
        let _permit = permit;
        work()
    };
    tokio::task::spawn_blocking(work).await.ok()
}
