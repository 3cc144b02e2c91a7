//! Auditing (audit.k8s.io/v1): records requests and their outcome, as configured by the audit policy.
//!
//! Invariants:
//! - Only what the policy selects is recorded: nothing without a policy, and bodies only at the levels Request and
//!   RequestResponse.
//! - In batch mode no request waits for the log or the webhook.
//! - Every response has an `Audit-Id` header, even if nothing is recorded.
//!
//! Map: `policy` (audit level of a request), `event` (contents of an event), `truncate` (size limits), `sink` (queues
//! and backends), `file` (log file and rotation).

mod event;
mod file;
mod policy;
mod sink;
mod truncate;

pub use file::Rotation;
pub use sink::{Batching, LogConfig, Mode, WebhookConfig};
pub use truncate::Truncation;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};

use api::Status;
use api::json::Value;
use api::protobuf::PROTOBUF;
use bytes::Bytes;
use http::header::{CONTENT_TYPE, HeaderName, HeaderValue};
use http::{HeaderMap, StatusCode};
use jiff::Timestamp;
use parking_lot::{Mutex, MutexGuard};
use prometheus::{IntCounter, IntCounterVec, Opts, Registry};
use tokio_util::sync::CancellationToken;

use self::event::{Event, ResponseStatus};
use self::policy::{AuditDecision, Level, Policy, Stage};
use self::sink::{Backend, Sink};
use crate::reply::{ApiBody, Reply};
use crate::request::{ObjectIdentity, Request, RequestInfo, StageResults};
use registry::authorization::Verdict as AuthorizationVerdict;

/// Maximum length of an audit ID sent by a client; longer ones are replaced.
const MAX_AUDIT_ID_BYTES: usize = 64;
const AUDIT_ID: HeaderName = HeaderName::from_static("audit-id");

/// Audit policy and backends.
#[derive(Clone, Debug)]
pub struct AuditConfig {
    /// Path of an audit.k8s.io/v1 Policy.
    pub policy_file: PathBuf,
    pub log: Option<LogConfig>,
    pub webhook: Option<WebhookConfig>,
}

/// Reason why auditing cannot start.
#[derive(Debug, thiserror::Error)]
pub enum AuditError {
    /// The policy cannot be read or is invalid.
    #[error("audit policy {path:?}: {why}")]
    Policy {
        /// Path of the policy.
        path: PathBuf,
        /// Validation or read error.
        why: String,
    },
    /// The log cannot be opened.
    #[error("audit log {path:?}: {source}")]
    Log {
        /// Path of the log.
        path: PathBuf,
        /// Error of the operating system.
        source: std::io::Error,
    },
    /// The webhook's kubeconfig is invalid.
    #[error("audit webhook configuration {0}")]
    Webhook(String),
    /// A metric of the same name is already registered.
    #[error("metrics: {0}")]
    Metrics(#[from] prometheus::Error),
}

#[derive(Clone)]
pub(crate) struct Counters {
    events: IntCounter,
    errors: IntCounterVec,
    levels: IntCounterVec,
    rejected: IntCounter,
}

impl Counters {
    fn new(registry: &Registry) -> Result<Self, prometheus::Error> {
        let name = |name: &str| format!("apiserver_audit_{name}");
        let counters = Self {
            events: IntCounter::new(name("event_total"), "Audit events generated.")?,
            errors: IntCounterVec::new(
                Opts::new(name("error_total"), "Audit events that could not be written."),
                &["plugin"],
            )?,
            levels: IntCounterVec::new(
                Opts::new(name("level_total"), "Requests by audit level."),
                &["level"],
            )?,
            rejected: IntCounter::new(
                name("requests_rejected_total"),
                "Requests rejected because their audit event could not be written.",
            )?,
        };
        registry.register(Box::new(counters.events.clone()))?;
        registry.register(Box::new(counters.errors.clone()))?;
        registry.register(Box::new(counters.levels.clone()))?;
        registry.register(Box::new(counters.rejected.clone()))?;
        Ok(counters)
    }

    fn count_lost(&self, plugin: &str, count: usize) {
        self.errors.with_label_values(&[plugin]).inc_by(count as u64);
    }
}

/// The audit policy and its backends.
pub(crate) struct Audit {
    policy: Policy,
    sinks: Vec<Sink>,
    counters: Counters,
    /// Webhook backend; taken by [`Audit::run`].
    backend: Mutex<Option<Backend>>,
    closed: CancellationToken,
}

impl Audit {
    pub(crate) fn open(config: &AuditConfig, registry: &Registry) -> Result<Self, AuditError> {
        let path = &config.policy_file;
        let invalid = |why: String| AuditError::Policy { path: path.clone(), why };
        let text = std::fs::read(path).map(base::config_file::to_text).map_err(|e| invalid(e.to_string()))?;
        let policy = Policy::parse(&text).map_err(|e| invalid(e.to_string()))?;
        let unknown = policy.unknown_fields();
        if !unknown.is_empty() {
            let fields = unknown.join(", ");
            tracing::warn!(path = %path.display(), fields, "ignoring unknown fields of the audit policy");
        }
        let counters = Counters::new(registry)?;
        let mut sinks = Vec::new();
        if let Some(log) = &config.log {
            sinks.push(sink::log(log, counters.clone())?);
        }
        let mut backend = None;
        if let Some(webhook) = &config.webhook {
            let (sink, webhook_backend) = sink::webhook(webhook, counters.clone())?;
            sinks.push(sink);
            backend = Some(webhook_backend);
        }
        Ok(Self { policy, sinks, counters, backend: Mutex::new(backend), closed: CancellationToken::new() })
    }

    /// Sends events to the webhook, if there is one.
    pub(crate) async fn run(&self, stop: CancellationToken) {
        let backend = self.backend.lock().take();
        if let Some(backend) = backend {
            tokio::select! {
                () = backend.run(stop) => {}
                () = self.closed.cancelled() => {}
            }
        }
    }

    /// Waits until all events so far are written, then stops the webhook backend.
    pub(crate) async fn close(&self) {
        for sink in &self.sinks {
            sink.flush().await;
        }
        self.closed.cancel();
    }

    /// Encodes an event for each backend, unless its stage is omitted.
    fn encode(&self, decision: &AuditDecision, event: &Event) -> EncodedEvent<'_> {
        if !decision.records(event.stage) {
            return Vec::new();
        }
        self.counters.events.inc();
        let json = Bytes::from(event.to_json());
        // An event that is too large does not cause the request to be rejected.
        self.sinks.iter().filter_map(|sink| Some((sink, sink.truncate_to_limit(event, &json)?))).collect()
    }
}

/// The backends that get an event, each with its JSON.
type EncodedEvent<'a> = Vec<(&'a Sink, Bytes)>;

/// Writes an event. Returns false if a backend in strict mode has lost it.
async fn write(event: EncodedEvent<'_>, info: &RequestInfo) -> bool {
    let is_heartbeat = (&*info.group, &*info.resource) == ("coordination.k8s.io", "leases")
        && matches!(&*info.namespace, "kube-node-lease" | "kube-system")
        && matches!(info.verb, "get" | "update" | "patch");
    let mut kept = true;
    for (sink, json) in event {
        kept &= sink.put(json, is_heartbeat).await;
    }
    kept
}

fn write_later(event: EncodedEvent<'_>) {
    for (sink, json) in event {
        sink.try_put(json);
    }
}

/// The audit log and the state of one request; `None`: auditing is disabled.
pub(crate) type Audited = Option<(Arc<Audit>, Arc<Record>)>;

/// Audit state of one request.
pub(crate) struct Record {
    decision: OnceLock<AuditDecision>,
    event: Mutex<Event>,
}

impl std::fmt::Debug for Record {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Record").field("verdict", &self.decision).finish_non_exhaustive()
    }
}

/// Returns the audit ID of a request: the client's, or a new one.
pub(crate) fn audit_id(headers: &HeaderMap) -> HeaderValue {
    let given = headers.get(AUDIT_ID).filter(|id| {
        (1..=MAX_AUDIT_ID_BYTES).contains(&id.len()) && id.as_bytes().iter().all(u8::is_ascii_graphic)
    });
    let generated = || HeaderValue::from_str(&registry::write::new_uid());
    given.cloned().or_else(|| generated().ok()).unwrap_or(HeaderValue::from_static("unknown"))
}

/// Sets the `Audit-Id` header of a response.
pub(crate) fn set_audit_id(id: HeaderValue, headers: &mut HeaderMap) {
    headers.insert(AUDIT_ID, id);
}

/// Starts the audit record of a request, before authentication.
pub(crate) fn begin(request: &Request, id: &HeaderValue) -> Arc<Record> {
    let info = &request.info;
    let uri = match request.query.raw() {
        "" => info.path.clone(),
        query => format!("{}?{query}", info.path),
    };
    let mut event =
        Event::new(Level::None, id.to_str().unwrap_or_default(), uri, info.clone(), Timestamp::now());
    event.source_ips = event::source_ips(&request.headers, request.peer.address.as_ref().map(SocketAddr::ip));
    event.user_agent = event::user_agent(&request.headers);
    Arc::new(Record { decision: OnceLock::new(), event: Mutex::new(event) })
}

/// Records the stage RequestReceived after authentication, when the policy can be evaluated. Returns 500 if a backend
/// in strict mode fails.
pub(crate) async fn record_request_received(audited: &Audited, request: &Request) -> Result<(), Status> {
    let Some((audit, record)) = audited else { return Ok(()) };
    let decision = evaluate_policy(audit, record, &request.info, &request.stage_results);
    let event = audit.encode(decision, &record.event.lock());
    if !write(event, &request.info).await {
        audit.counters.rejected.inc();
        return Err(Status::internal("failed to store audit event"));
    }
    Ok(())
}

fn evaluate_policy<'r>(
    audit: &Audit,
    record: &'r Record,
    info: &RequestInfo,
    stage_results: &StageResults,
) -> &'r AuditDecision {
    record.decision.get_or_init(|| {
        let decision = audit.policy.evaluate(info, stage_results.user.get().map(Arc::as_ref));
        audit.counters.levels.with_label_values(&[decision.level.name()]).inc();
        let mut event = record.event.lock();
        event.level = decision.level;
        event.user = stage_results.user.get().cloned();
        event.impersonated_user = stage_results.impersonated.get().cloned();
        event.impersonation_constraint = stage_results.impersonation_constraint.get().cloned();
        stage_results.keeps_body.store(decision.level > Level::None, Ordering::Relaxed);
        decision
    })
}

/// Records the response: ResponseComplete, or ResponseStarted if it continues as a stream (a watch, for example).
pub(crate) async fn record_response(
    audited: &Audited,
    info: &RequestInfo,
    stage_results: &Arc<StageResults>,
    reply: &mut Reply,
) {
    let Some((audit, record)) = audited else { return };
    let decision = evaluate_policy(audit, record, info, stage_results);
    if decision.level == Level::None {
        return;
    }
    let is_streaming = info.is_long_running() && reply.status() == StatusCode::OK && reply.body().is_stream();
    // Kubernetes records unauthenticated requests with the stage ResponseStarted.
    let stage = match is_streaming || stage_results.user.get().is_none() {
        true => Stage::ResponseStarted,
        false => Stage::ResponseComplete,
    };
    let events = {
        let mut event = event_at_stage(record, decision, stage_results, stage);
        add_response(&mut event, decision, info, reply);
        // A long-running request that is already complete gets both events.
        let started = (info.is_long_running() && stage == Stage::ResponseComplete).then(|| {
            let mut started = event.clone();
            started.stage = Stage::ResponseStarted;
            audit.encode(decision, &started)
        });
        [started.unwrap_or_default(), audit.encode(decision, &event)]
    };
    for event in events {
        write(event, info).await;
    }
    if is_streaming {
        let recorder = ResponseCompleteRecorder {
            audit: audit.clone(),
            record: record.clone(),
            stage_results: stage_results.clone(),
        };
        let body = std::mem::replace(reply.body_mut(), ApiBody::empty());
        *reply.body_mut() = body.keep(recorder);
    }
}

/// Records a panic of the request handler.
pub(crate) async fn record_panic(
    audited: &Audited,
    info: &RequestInfo,
    stage_results: &StageResults,
    what: &str,
) {
    let Some((audit, record)) = audited else { return };
    let decision = evaluate_policy(audit, record, info, stage_results);
    if decision.level > Level::None {
        write(
            encode_with_status(audit, record, stage_results, Stage::Panic, event::panic_status(what)),
            info,
        )
        .await;
    }
}

/// Encodes the event of a request that has no response.
fn encode_with_status<'a>(
    audit: &'a Audit,
    record: &Record,
    stage_results: &StageResults,
    stage: Stage,
    status: ResponseStatus,
) -> EncodedEvent<'a> {
    let Some(decision) = record.decision.get() else { return Vec::new() };
    let mut event = event_at_stage(record, decision, stage_results, stage);
    event.response_status = Some(status);
    audit.encode(decision, &event)
}

/// Returns the event of a stage with everything recorded so far, and keeps it for later stages.
fn event_at_stage<'r>(
    record: &'r Record,
    decision: &AuditDecision,
    stage_results: &StageResults,
    stage: Stage,
) -> MutexGuard<'r, Event> {
    let mut event = record.event.lock();
    event.stage = stage;
    event.stage_timestamp = Timestamp::now();
    let notes = stage_results.context.notes.annotations(decision.level >= Level::Request);
    event.annotations = notes.into_iter().map(|(key, text)| (key.into(), text.into())).collect();
    if let Some(authorization) = stage_results.decision.get() {
        let allowed = if authorization.verdict == AuthorizationVerdict::Allow { "allow" } else { "forbid" };
        event.annotations.insert("authorization.k8s.io/decision".into(), allowed.into());
        event.annotations.insert("authorization.k8s.io/reason".into(), authorization.reason.clone().into());
    }
    if let Some(body) = stage_results.body.get() {
        event.body_identity =
            stage_results.body_identity.get_or_init(|| ObjectIdentity::from_json(body)).clone();
        if decision.level >= Level::Request {
            event.request_object = event::object(body, decision.omit_managed_fields);
        }
    }
    event
}

fn add_response(event: &mut Event, decision: &AuditDecision, info: &RequestInfo, reply: &Reply) {
    let code = reply.status().as_u16();
    let is_recorded = decision.level == Level::RequestResponse
        && info.is_resource
        && info.verb != "watch"
        && !info.view.is_some_and(crate::request::View::has_other_objects);
    // Protobuf would have to be converted.
    let body = (is_recorded || code >= 400).then(|| json_body(reply)).flatten();
    event.response_status = Some(event::response_status(code, body.as_deref()));
    if is_recorded {
        event.response_object = body.and_then(|body| event::object(&body, decision.omit_managed_fields));
    }
}

/// Returns the body of a complete response as JSON.
fn json_body(reply: &Reply) -> Option<Bytes> {
    let bytes = reply.body().ready()?;
    let kind = reply.headers().get(CONTENT_TYPE).and_then(|v| v.to_str().ok()).unwrap_or_default();
    match kind.split(';').next().unwrap_or_default() {
        PROTOBUF => api::protobuf::to_json(bytes).ok(),
        _ => Some(bytes.clone()),
    }
}

/// A request in progress. If it is dropped before its end, the client has disconnected, which is recorded too.
pub(crate) struct DisconnectRecorder(Option<RecordedRequest>);

type RecordedRequest = (Arc<Audit>, Arc<Record>, Arc<RequestInfo>, Arc<StageResults>);

impl DisconnectRecorder {
    pub(crate) fn new(audited: &Audited, info: &Arc<RequestInfo>, stage_results: &Arc<StageResults>) -> Self {
        let recorded = audited.as_ref();
        Self(
            recorded
                .map(|(audit, record)| (audit.clone(), record.clone(), info.clone(), stage_results.clone())),
        )
    }

    pub(crate) fn end(mut self) {
        self.0 = None;
    }
}

impl Drop for DisconnectRecorder {
    fn drop(&mut self) {
        let Some((audit, record, info, stage_results)) = &self.0 else { return };
        let decision = evaluate_policy(audit, record, info, stage_results);
        // The response may have been recorded already while the request still waited for the log.
        let is_recorded = record.event.lock().stage != Stage::RequestReceived;
        if !is_recorded && decision.records(Stage::ResponseComplete) {
            let status = event::client_disconnected();
            write_later(encode_with_status(audit, record, stage_results, Stage::ResponseComplete, status));
        }
    }
}

/// Records ResponseComplete when a streamed response ends.
struct ResponseCompleteRecorder {
    audit: Arc<Audit>,
    record: Arc<Record>,
    stage_results: Arc<StageResults>,
}

impl Drop for ResponseCompleteRecorder {
    fn drop(&mut self) {
        let audit = &self.audit;
        let record = &self.record;
        let Some(decision) = record.decision.get() else { return };
        let event = event_at_stage(record, decision, &self.stage_results, Stage::ResponseComplete);
        write_later(audit.encode(decision, &event));
    }
}

/// Returns the message of a panic.
pub(crate) fn panic_message(payload: &(dyn std::any::Any + Send)) -> String {
    let text = payload.downcast_ref::<&str>().map(|text| (*text).to_owned());
    text.or_else(|| payload.downcast_ref::<String>().cloned()).unwrap_or_else(|| Value::Null.to_string())
}
