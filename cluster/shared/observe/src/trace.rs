//! Spans for OpenTelemetry, exported over OTLP/HTTP. Controllers, scheduler and agents do not call each other, so a trace
//! passes between them in an annotation of the object.

use std::sync::OnceLock;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use opentelemetry::trace::{SpanContext, SpanId, SpanKind, Status, TraceFlags, TraceId, TraceState};
use opentelemetry::{InstrumentationScope, KeyValue};
use opentelemetry_otlp::{SpanExporter, WithExportConfig, WithHttpConfig};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::trace::{BatchSpanProcessor, SpanData, SpanProcessor};
use parking_lot::Mutex;

/// Its value is `TRACEPARENT;EXPIRY`, with the expiry in seconds since 1970.
pub const ANNOTATION: &str = "trireme.io/trace";
/// Time for which work on an object belongs to the request that changed it.
const LIFETIME: Duration = Duration::from_secs(600);
const EXPORT_TIMEOUT: Duration = Duration::from_secs(10);

/// The exporter of this process, and the number of requests per million that begin a trace.
static TRACER: OnceLock<(BatchSpanProcessor, u32)> = OnceLock::new();

/// Turns tracing on. Spans are sent by a thread of their own; those that do not fit into its queue are dropped.
///
/// # Errors
/// The reason why `endpoint` cannot be used.
pub fn start(
    endpoint: &str,
    service: &'static str,
    instance: &str,
    rate_per_million: u32,
) -> Result<(), String> {
    let url = format!("{}/v1/traces", endpoint.trim_end_matches('/').trim_end_matches("/v1/traces"));
    let tls = https::config_with_roots(https::Roots::machine());
    let builder = https::builder(tls.with_no_client_auth()).map_err(|error| error.to_string())?;
    // A blocking client cannot be built on a thread of tokio.
    let client = std::thread::spawn(|| {
        reqwest::blocking::ClientBuilder::from(builder).timeout(EXPORT_TIMEOUT).build()
    });
    let client =
        client.join().map_err(|_| "cannot start the exporter")?.map_err(|error| https::describe(&error))?;
    let exporter = SpanExporter::builder().with_http().with_http_client(client).with_endpoint(url);
    let exporter = exporter.build().map_err(|error| error.to_string())?;
    let resource = Resource::builder().with_service_name(service);
    let mut processor = BatchSpanProcessor::builder(exporter).build();
    processor.set_resource(
        &resource.with_attribute(KeyValue::new("service.instance.id", instance.to_owned())).build(),
    );
    TRACER.get_or_init(|| (processor, rate_per_million));
    Ok(())
}

/// A trace, and a span in it.
type Parent = (TraceId, SpanId);

/// Work in progress. It is exported at its end if it belongs to a trace by then.
#[derive(Debug)]
pub struct Span {
    id: SpanId,
    start: SystemTime,
    parent: Mutex<Option<Parent>>,
}

impl Span {
    fn new(parent: Option<Parent>) -> Self {
        Self {
            id: rand::random_range(1..=u64::MAX).into(),
            start: SystemTime::now(),
            parent: Mutex::new(parent),
        }
    }

    /// Begins the span of a request with this header. Returns `None` while tracing is off.
    pub fn of_request<'h>(traceparent: impl FnOnce() -> &'h str) -> Option<Box<Self>> {
        let (_, rate) = TRACER.get()?;
        let new = || (rand::random_range(1..=u128::MAX).into(), SpanId::INVALID);
        Some(Box::new(Self::new(
            sampled(traceparent()).or_else(|| (rand::random_range(0..1_000_000) < *rate).then(new)),
        )))
    }

    /// Begins the span of work on an object with this annotation.
    pub fn of_object(annotation: &str) -> Option<Self> {
        TRACER.get()?;
        Some(Self::new(Some(current(annotation, SystemTime::now())?)))
    }

    /// Moves the span into the trace of an annotation. Returns false if that has expired.
    pub fn join(&self, annotation: &str) -> bool {
        let parent = current(annotation, SystemTime::now());
        parent.inspect(|parent| *self.parent.lock() = Some(*parent)).is_some()
    }

    pub fn is_sampled(&self) -> bool {
        self.parent.lock().is_some()
    }

    /// Returns the annotation that makes later work a child of this span.
    pub fn annotation(&self) -> Option<String> {
        let (trace, _) = (*self.parent.lock())?;
        let expiry = (self.start + LIFETIME).duration_since(UNIX_EPOCH).ok()?.as_secs();
        Some(format!("00-{trace}-{}-01;{expiry}", self.id))
    }

    /// `status`: the HTTP status, for the span of a request.
    pub fn end(&self, name: String, attributes: &[(&'static str, &str)], status: Option<u16>) {
        let (Some((processor, _)), Some((trace, parent))) = (TRACER.get(), *self.parent.lock()) else {
            return;
        };
        let attributes = attributes.iter().map(|(key, value)| KeyValue::new(*key, (*value).to_owned()));
        let code = status.map(|code| KeyValue::new("http.response.status_code", i64::from(code)));
        processor.on_end(SpanData {
            span_context: SpanContext::new(trace, self.id, TraceFlags::SAMPLED, false, TraceState::NONE),
            parent_span_id: parent,
            parent_span_is_remote: parent != SpanId::INVALID,
            span_kind: if status.is_some() { SpanKind::Server } else { SpanKind::Internal },
            name: name.into(),
            start_time: self.start,
            end_time: SystemTime::now(),
            attributes: attributes.chain(code).collect(),
            dropped_attributes_count: 0,
            events: Default::default(),
            links: Default::default(),
            status: if status.is_some_and(|code| code >= 500) { Status::error("") } else { Status::Unset },
            instrumentation_scope: InstrumentationScope::builder("trireme").build(),
        });
    }
}

/// Parses a `traceparent` of W3C Trace Context whose caller records the trace.
fn sampled(traceparent: &str) -> Option<Parent> {
    let ["00", trace, span, flags] = traceparent.splitn(4, '-').collect::<Vec<_>>()[..] else { return None };
    let parent = (TraceId::from_hex(trace).ok()?, SpanId::from_hex(span).ok()?);
    let is_valid = [trace, span, flags].map(str::len) == [32, 16, 2]
        && parent.0 != TraceId::INVALID
        && parent.1 != SpanId::INVALID;
    (is_valid && u8::from_str_radix(flags, 16).ok()? & 1 == 1).then_some(parent)
}

/// An expiry far ahead does not count: users can write annotations.
fn current(annotation: &str, now: SystemTime) -> Option<Parent> {
    let (traceparent, expiry) = annotation.split_once(';')?;
    let left = expiry.parse::<u64>().ok()?.checked_sub(now.duration_since(UNIX_EPOCH).ok()?.as_secs())?;
    sampled(traceparent).filter(|_| left <= 2 * LIFETIME.as_secs())
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEADER: &str = "00-0123456789abcdef0123456789abcdef-0123456789abcdef-01";

    #[test]
    fn only_valid_headers_of_recorded_traces_count() {
        assert_eq!(
            sampled(HEADER).map(|(trace, span)| format!("00-{trace}-{span}-01")).as_deref(),
            Some(HEADER)
        );
        for (part, other) in [
            ("f-01", "f-00"),
            ("00-", "ff-"),
            ("00-0", "00-"),
            ("f-01", "f-01-00"),
            ("0123456789abcdef", "0000000000000000"),
        ] {
            let header = if part == "f-01" {
                format!("{}{other}", &HEADER[..HEADER.len() - 4])
            } else {
                HEADER.replace(part, other)
            };
            assert_eq!(sampled(&header), None, "{header}");
        }
    }

    #[test]
    fn annotations_expire() {
        let span = Span::new(sampled(HEADER));
        let annotation = span.annotation().unwrap();
        assert_eq!(current(&annotation, span.start).map(|(_, parent)| parent), Some(span.id));
        assert_eq!(current(&annotation, span.start + 2 * LIFETIME), None);
        assert_eq!(current(&format!("{HEADER};{}", u64::MAX), span.start), None);
        assert_eq!(Span::new(None).annotation(), None);
    }
}
