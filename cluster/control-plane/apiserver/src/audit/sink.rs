//! Audit backends: a bounded queue in front of a writer. In batch mode requests never wait; events that do not fit
//! into the queue are dropped and counted. In the blocking modes a request waits until its event is written; in
//! strict mode it is rejected if its RequestReceived event cannot be written. Heartbeats wait only in strict mode: a
//! backend that hangs must not make all nodes unreachable.

use std::io::Write as _;
use std::path::Path;
use std::sync::Arc;
use std::thread::Thread;
use std::time::Duration;

use base::Backoff;
use bytes::Bytes;
use tokio::sync::mpsc::error::TryRecvError;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::event::Event;
use super::file::{LogFile, Rotation};
use super::truncate::{Truncation, split_by_size};
use super::{AuditError, Counters};
use registry::outbound::{self, OutboundClient, OutboundError};

/// Audit mode: blocking or batching (`--audit-log-mode`, `--audit-webhook-mode`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Mode {
    /// Requests do not wait.
    #[default]
    Batch,
    /// Requests wait until their events are written.
    Blocking,
    /// Also rejects a request whose RequestReceived event cannot be written.
    BlockingStrict,
}

/// Kubernetes' defaults of the batching options.
const DEFAULT_BUFFER_SIZE: usize = 10_000;
const DEFAULT_MAX_BATCH_SIZE: usize = 400;
const DEFAULT_MAX_WAIT: Duration = Duration::from_secs(30);
const DEFAULT_QPS: f64 = 10.0;
const DEFAULT_BURST: usize = 15;
const DEFAULT_BACKOFF: Duration = Duration::from_secs(10);
/// Maximum number of attempts per batch; the delay grows by [`BACKOFF_FACTOR`]. Both as in Kubernetes.
const MAX_ATTEMPTS: u32 = 5;
const BACKOFF_FACTOR: f64 = 1.5;
/// Timeout of one request to the webhook.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// Batching options.
#[derive(Clone, Debug)]
pub struct Batching {
    /// Size of the queue in events; in batch mode further events are dropped.
    pub buffer: usize,
    /// Maximum number of events per batch.
    pub max_size: usize,
    /// Maximum time that an event waits for the batch to fill.
    pub max_wait: Duration,
    /// Average rate limit in batches per second; zero: unlimited.
    pub qps: f64,
    /// Maximum number of concurrent batches.
    pub burst: usize,
}

impl Default for Batching {
    fn default() -> Self {
        Self {
            buffer: DEFAULT_BUFFER_SIZE,
            max_size: DEFAULT_MAX_BATCH_SIZE,
            max_wait: DEFAULT_MAX_WAIT,
            qps: DEFAULT_QPS,
            burst: DEFAULT_BURST,
        }
    }
}

/// Log backend (`--audit-log-path`).
#[derive(Clone, Debug)]
pub struct LogConfig {
    /// Path of the log file; `-` is the standard output.
    pub path: std::path::PathBuf,
    pub rotation: Rotation,
    pub mode: Mode,
    /// Size of the queue in events.
    pub buffer: usize,
    /// None: no size limit.
    pub truncation: Option<Truncation>,
}

impl LogConfig {
    /// Returns Kubernetes' defaults.
    pub fn new(path: &Path) -> Self {
        Self {
            path: path.to_owned(),
            rotation: Rotation::default(),
            mode: Mode::Blocking,
            buffer: DEFAULT_BUFFER_SIZE,
            truncation: None,
        }
    }
}

/// Webhook backend (`--audit-webhook-config-file`).
#[derive(Clone, Debug)]
pub struct WebhookConfig {
    /// Path of a kubeconfig whose current context has the webhook's URL and this server's credentials.
    pub kubeconfig: std::path::PathBuf,
    pub mode: Mode,
    pub batching: Batching,
    /// Delay before the second attempt.
    pub initial_backoff: Duration,
    /// None: no size limit.
    pub truncation: Option<Truncation>,
}

impl WebhookConfig {
    /// Returns Kubernetes' defaults.
    pub fn new(kubeconfig: &Path) -> Self {
        Self {
            kubeconfig: kubeconfig.to_owned(),
            mode: Mode::Batch,
            batching: Batching::default(),
            initial_backoff: DEFAULT_BACKOFF,
            truncation: None,
        }
    }
}

/// A queued event. Without bytes, it only signals that all earlier events are written.
struct Entry {
    json: Bytes,
    done: Option<oneshot::Sender<bool>>,
}

/// Sending side of a backend's queue.
pub(super) struct Sink {
    name: &'static str,
    mode: Mode,
    queue: mpsc::Sender<Entry>,
    /// After `queue`, so that the writer finds that closed when it is woken for the last time.
    writer: Option<WakeOnDrop>,
    truncation: Option<Truncation>,
    counters: Counters,
}

/// Wakes the writer thread of the log when it is dropped: adding to the queue does not.
#[derive(Clone)]
struct WakeOnDrop(Thread);

impl Drop for WakeOnDrop {
    fn drop(&mut self) {
        self.0.unpark();
    }
}

impl Sink {
    /// Returns the encoded event, truncated if it exceeds the size limit. None, and counted as lost, if it is still
    /// too large. `json`: the full event.
    pub(super) fn truncate_to_limit(&self, event: &Event, json: &Bytes) -> Option<Bytes> {
        let Some(truncation) = self.truncation else { return Some(json.clone()) };
        let truncated = truncation.truncate_to_limit(event, json);
        if truncated.is_none() {
            tracing::error!(backend = self.name, "an audit event is too large even after truncation");
            self.counters.count_lost("truncate", 1);
        }
        truncated
    }

    /// Queues an event, and waits until it is written unless in batch mode. Returns false if the request must be
    /// rejected or, in batch mode, if the queue is full.
    pub(super) async fn put(&self, json: Bytes, is_heartbeat: bool) -> bool {
        if self.mode == Mode::Batch {
            return self.try_put(json);
        }
        if self.mode == Mode::Blocking && is_heartbeat {
            self.try_put(json);
            return true;
        }
        let written = self.put_and_wait(json).await;
        if !written {
            self.counters.count_lost(self.name, 1);
        }
        // Only strict mode rejects the request.
        written || self.mode == Mode::Blocking
    }

    /// Queues an event without waiting, in any mode.
    pub(super) fn try_put(&self, json: Bytes) -> bool {
        let kept = self.queue.try_send(Entry { json, done: None }).is_ok();
        self.writer.iter().for_each(|writer| writer.0.unpark());
        if !kept {
            self.counters.count_lost(self.name, 1);
        }
        kept
    }

    /// Waits until all queued events are written.
    pub(super) async fn flush(&self) {
        // If the writer has ended, there is nothing left to wait for.
        self.put_and_wait(Bytes::new()).await;
    }

    /// Returns whether the event was written.
    async fn put_and_wait(&self, json: Bytes) -> bool {
        let (done, written) = oneshot::channel();
        if self.queue.send(Entry { json, done: Some(done) }).await.is_err() {
            return false;
        }
        if let Some(_wake) = self.writer.clone() {
            // The other requests that are ready add their events, and share one wake-up and one write.
            tokio::task::yield_now().await;
        }
        written.await.unwrap_or(false)
    }
}

fn complete_entries(entries: &mut Vec<Entry>, written: bool) {
    for done in entries.drain(..).filter_map(|e| e.done) {
        // The request may have stopped waiting.
        let _ = done.send(written);
    }
}

/// Opens the log and starts a writer thread, because file IO blocks.
pub(super) fn log(config: &LogConfig, counters: Counters) -> Result<Sink, AuditError> {
    let unusable = |source| AuditError::Log { path: config.path.clone(), source };
    let mut output = match config.path.as_os_str() == "-" {
        true => Output::Standard,
        false => Output::File(LogFile::open(&config.path, config.rotation.clone()).map_err(unusable)?),
    };
    let (queue, mut entries) = mpsc::channel::<Entry>(config.buffer.max(1));
    let lost = counters.clone();
    let writer = move || {
        let mut batch = Vec::new();
        let mut lines = Vec::new();
        loop {
            match entries.try_recv() {
                Ok(first) => batch.push(first),
                Err(TryRecvError::Empty) => {
                    std::thread::park();
                    continue;
                }
                Err(TryRecvError::Disconnected) => return,
            }
            while batch.len() < DEFAULT_MAX_BATCH_SIZE
                && let Ok(next) = entries.try_recv()
            {
                batch.push(next);
            }
            for entry in batch.iter().filter(|e| !e.json.is_empty()) {
                lines.extend_from_slice(&entry.json);
                lines.push(b'\n');
            }
            let written = output.append(&lines);
            if let Err(error) = &written {
                tracing::error!(%error, "cannot write the audit log");
                lost.count_lost("log", batch.iter().filter(|e| e.done.is_none()).count());
            }
            lines.clear();
            complete_entries(&mut batch, written.is_ok());
        }
    };
    let thread = std::thread::Builder::new().name("audit-log".to_owned()).spawn(writer).map_err(unusable)?;
    let writer = Some(WakeOnDrop(thread.thread().clone()));
    Ok(Sink { name: "log", mode: config.mode, queue, writer, truncation: config.truncation, counters })
}

enum Output {
    Standard,
    File(LogFile),
}

impl Output {
    fn append(&mut self, lines: &[u8]) -> std::io::Result<()> {
        match self {
            Output::Standard => std::io::stdout().lock().write_all(lines),
            Output::File(file) => file.append(lines),
        }
    }
}

/// Receiving side of the webhook's queue; [`Backend::run`] processes it.
pub(super) struct Backend {
    entries: mpsc::Receiver<Entry>,
    client: Arc<WebhookClient>,
    config: WebhookConfig,
}

/// Creates the webhook backend from its kubeconfig.
pub(super) fn webhook(config: &WebhookConfig, counters: Counters) -> Result<(Sink, Backend), AuditError> {
    let (url, outbound) =
        outbound::from_file(&config.kubeconfig).map_err(|why| AuditError::Webhook(why.to_string()))?;
    let (queue, entries) = mpsc::channel(config.batching.buffer.max(1));
    let client = Arc::new(WebhookClient {
        url,
        outbound,
        backoff: config.initial_backoff,
        counters: counters.clone(),
    });
    let mode = config.mode;
    let truncation = config.truncation;
    let sink = Sink { name: "webhook", mode, queue, writer: None, truncation, counters };
    Ok((sink, Backend { entries, client, config: config.clone() }))
}

impl Backend {
    /// Sends batches until all senders of the queue are dropped. After `stop`, retries follow without delay.
    pub(super) async fn run(mut self, stop: CancellationToken) {
        let batching = self.config.batching.clone();
        let max_batch_bytes =
            self.config.truncation.map_or(usize::MAX, |truncation| truncation.max_batch_bytes);
        let concurrent_batches = Arc::new(Semaphore::new(batching.burst.max(1)));
        let mut throttle = Throttle::new(&batching);
        while let Some(batch) = self.next_batch(&batching).await {
            for batch in split_by_size(batch, max_batch_bytes, |entry| entry.json.len()) {
                throttle.wait().await;
                // The semaphore is never closed.
                let Ok(permit) = concurrent_batches.clone().acquire_owned().await else { return };
                let client = self.client.clone();
                let stop = stop.clone();
                tokio::spawn(async move {
                    client.send(batch, &stop).await;
                    drop(permit);
                });
            }
        }
    }

    /// Returns the next batch: when it is full, its first event has waited long enough, or a request waits for one of
    /// its events.
    async fn next_batch(&mut self, batching: &Batching) -> Option<Vec<Entry>> {
        let first = self.entries.recv().await?;
        let mut waited_for = first.done.is_some();
        let mut batch = vec![first];
        let until = Instant::now() + batching.max_wait;
        while batch.len() < batching.max_size.max(1) && !waited_for {
            match tokio::time::timeout_at(until, self.entries.recv()).await {
                Ok(Some(entry)) => {
                    waited_for = entry.done.is_some();
                    batch.push(entry);
                }
                Ok(None) | Err(_) => break,
            }
        }
        Some(batch)
    }
}

/// Rate limit of batches (token bucket).
struct Throttle {
    qps: f64,
    burst: f64,
    tokens: f64,
    at: Instant,
}

impl Throttle {
    fn new(batching: &Batching) -> Self {
        let burst = batching.burst.max(1) as f64;
        Self { qps: batching.qps, burst, tokens: burst, at: Instant::now() }
    }

    async fn wait(&mut self) {
        if self.qps <= 0.0 {
            return;
        }
        let now = Instant::now();
        self.tokens = (self.tokens + (now - self.at).as_secs_f64() * self.qps).min(self.burst);
        self.at = now;
        self.tokens -= 1.0;
        if self.tokens < 0.0 {
            tokio::time::sleep(Duration::from_secs_f64(-self.tokens / self.qps)).await;
        }
    }
}

/// The webhook to which events are sent.
struct WebhookClient {
    url: String,
    outbound: OutboundClient,
    backoff: Duration,
    counters: Counters,
}

impl WebhookClient {
    async fn send(&self, mut batch: Vec<Entry>, stop: &CancellationToken) {
        let events: Vec<&[u8]> = batch.iter().map(|e| &e.json[..]).filter(|json| !json.is_empty()).collect();
        if events.is_empty() {
            return complete_entries(&mut batch, true);
        }
        let mut body =
            br#"{"kind":"EventList","apiVersion":"audit.k8s.io/v1","metadata":{},"items":["#.to_vec();
        body.extend_from_slice(&events.join(&b','));
        body.extend_from_slice(b"]}");
        let written = self.send_with_retries(Bytes::from(body), stop).await;
        if !written {
            self.counters.count_lost("webhook", batch.iter().filter(|e| e.done.is_none()).count());
        }
        complete_entries(&mut batch, written);
    }

    async fn send_with_retries(&self, body: Bytes, stop: &CancellationToken) -> bool {
        let mut backoff = Backoff::exact(self.backoff, Duration::MAX).with_factor(BACKOFF_FACTOR);
        for attempt in 1..=MAX_ATTEMPTS {
            match self.outbound.post_bytes(&self.url, body.clone(), REQUEST_TIMEOUT).await {
                Ok(_) => return true,
                // Client errors are permanent, except for 429 (too many requests).
                Err(error @ OutboundError::Refused { code: 400..=428 | 430..=499, .. }) => {
                    tracing::error!(%error, "lost audit events");
                    return false;
                }
                Err(error) if attempt == MAX_ATTEMPTS => {
                    tracing::error!(%error, "lost audit events");
                }
                Err(error) => {
                    tracing::warn!(%error, attempt, "sending audit events again");
                    tokio::select! {
                        () = tokio::time::sleep(backoff.next_delay()) => {}
                        () = stop.cancelled() => {}
                    }
                }
            }
        }
        false
    }
}
