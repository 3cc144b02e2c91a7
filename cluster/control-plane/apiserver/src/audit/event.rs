//! Audit events (audit.k8s.io/v1 Event). No IO.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::io::Write;
use std::net::IpAddr;
use std::sync::Arc;

use api::json::{ObjectWriter, Value, write_array, write_object, write_string};
use api::{Status, User, json};
use http::HeaderMap;
use http::header::{HeaderName, USER_AGENT};
use jiff::Timestamp;

use super::policy::{Level, Stage};
use crate::request::{ObjectIdentity, RequestInfo};

const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
const REAL_IP: HeaderName = HeaderName::from_static("x-real-ip");
/// Kubernetes' maxUserAgentLength, in bytes.
const MAX_USER_AGENT_BYTES: usize = 1024;

/// Size of an event without objects, in bytes.
const USUAL_EVENT_BYTES: usize = 1024;

/// An audit event.
#[derive(Clone, Debug)]
pub(super) struct Event {
    pub level: Level,
    audit_id: String,
    pub stage: Stage,
    request_uri: String,
    info: Arc<RequestInfo>,
    /// Fallback for the fields of `objectRef` that are not in the path.
    pub body_identity: ObjectIdentity,
    pub user: Option<Arc<User>>,
    pub impersonated_user: Option<Arc<User>>,
    /// Verb that permitted the impersonation.
    pub impersonation_constraint: Option<String>,
    pub source_ips: Vec<IpAddr>,
    pub user_agent: String,
    pub response_status: Option<ResponseStatus>,
    pub request_object: Option<Arc<Value>>,
    pub response_object: Option<Arc<Value>>,
    received: Timestamp,
    pub stage_timestamp: Timestamp,
    pub annotations: BTreeMap<Cow<'static, str>, Cow<'static, str>>,
}

/// Status of a response.
#[derive(Clone, Debug)]
pub(super) enum ResponseStatus {
    Code(u16),
    /// The fields of a Status object.
    Fields(Value),
}

impl Event {
    /// Creates the first event of a request; events of later stages are copies with more fields.
    pub(super) fn new(
        level: Level,
        audit_id: &str,
        uri: String,
        info: Arc<RequestInfo>,
        received: Timestamp,
    ) -> Self {
        Self {
            level,
            audit_id: audit_id.to_owned(),
            stage: Stage::RequestReceived,
            request_uri: uri,
            info,
            body_identity: ObjectIdentity::default(),
            user: None,
            impersonated_user: None,
            impersonation_constraint: None,
            source_ips: Vec::new(),
            user_agent: String::new(),
            response_status: None,
            request_object: None,
            response_object: None,
            received,
            stage_timestamp: received,
            annotations: BTreeMap::new(),
        }
    }

    /// Returns a copy without the request and response objects, annotated as truncated.
    pub(super) fn truncated(&self) -> Self {
        let mut event = Self { request_object: None, response_object: None, ..self.clone() };
        event.annotations.insert("audit.k8s.io/truncated".into(), "true".into());
        event
    }

    /// Encodes the event, with the fields in Kubernetes' order. Every request has one, and a derived `Serialize` would take
    /// several times as long.
    pub(super) fn to_json(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(USUAL_EVENT_BYTES);
        let mut event = ObjectWriter::new(&mut out);
        event.string("kind", "Event");
        event.string("apiVersion", "audit.k8s.io/v1");
        event.string("level", self.level.name());
        event.string("auditID", &self.audit_id);
        event.string("stage", self.stage.name());
        event.string("requestURI", &self.request_uri);
        event.string("verb", self.info.verb);
        write_user(event.key("user"), self.user.as_deref().unwrap_or(&User::default()));
        if let Some(user) = &self.impersonated_user {
            write_user(event.key("impersonatedUser"), user);
        }
        if let Some(constraint) = &self.impersonation_constraint {
            let member = [("impersonationConstraint", constraint.as_str())];
            write_object(event.key("authenticationMetadata"), member, write_string);
        }
        if !self.source_ips.is_empty() {
            write_array(event.key("sourceIPs"), &self.source_ips, write_display);
        }
        event.string_unless_empty("userAgent", &self.user_agent);
        if self.info.is_resource {
            self.write_object_ref(event.key("objectRef"));
        }
        if let Some(status) = &self.response_status {
            status.write(event.key("responseStatus"));
        }
        for (key, object) in
            [("requestObject", &self.request_object), ("responseObject", &self.response_object)]
        {
            object.iter().for_each(|object| json::write(event.key(key), object));
        }
        write_display(event.key("requestReceivedTimestamp"), format_args!("{:.6}", self.received));
        write_display(event.key("stageTimestamp"), format_args!("{:.6}", self.stage_timestamp));
        if !self.annotations.is_empty() {
            write_object(event.key("annotations"), &self.annotations, |out, text| write_string(out, text));
        }
        event.end();
        out
    }

    fn write_object_ref<'e>(&'e self, out: &mut Vec<u8>) {
        let (info, ObjectIdentity { namespace, name, uid, resource_version }) =
            (&self.info, &self.body_identity);
        let path_or_body = |path: &'e String, body: &'e String| if path.is_empty() { body } else { path };
        let mut reference = ObjectWriter::new(out);
        reference.string_unless_empty("resource", &info.resource);
        reference.string_unless_empty("namespace", path_or_body(&info.namespace, namespace));
        reference.string_unless_empty("name", path_or_body(&info.name, name));
        reference.string_unless_empty("uid", uid);
        reference.string_unless_empty("apiGroup", &info.group);
        reference.string_unless_empty("apiVersion", &info.version);
        reference.string_unless_empty("resourceVersion", resource_version);
        reference.string_unless_empty("subresource", &info.subresource);
        reference.end();
    }
}

impl ResponseStatus {
    fn write(&self, out: &mut Vec<u8>) {
        match self {
            Self::Code(code) => {
                write!(out, r#"{{"metadata":{{}},"code":{code}}}"#).expect("writing to a Vec cannot fail")
            }
            Self::Fields(fields) => json::write(out, fields),
        }
    }
}

fn write_user(out: &mut Vec<u8>, user: &User) {
    let write_strings = |out: &mut Vec<u8>, texts: &Vec<String>| {
        write_array(out, texts.iter().map(String::as_str), write_string)
    };
    let User { name, uid, groups, extra, .. } = user.presented();
    let mut object = ObjectWriter::new(out);
    object.string("username", name);
    object.string_unless_empty("uid", uid);
    if !groups.is_empty() {
        write_strings(object.key("groups"), groups);
    }
    if !extra.is_empty() {
        write_object(object.key("extra"), extra, write_strings);
    }
    object.end();
}

/// Appends an address or a time as a string. Neither has characters that need an escape.
fn write_display(out: &mut Vec<u8>, value: impl Display) {
    write!(out, "\"{value}\"").expect("writing to a Vec cannot fail");
}

/// Returns the source addresses: those in the headers of proxies, then the peer.
pub(super) fn source_ips(headers: &HeaderMap, peer: Option<IpAddr>) -> Vec<IpAddr> {
    let text = |name: HeaderName| headers.get(name)?.to_str().ok();
    let parse = |address: &str| address.trim().parse().ok();
    let forwarded = text(FORWARDED_FOR).map(|list| list.split(',').filter_map(parse).collect());
    let mut found: Vec<IpAddr> = forwarded.unwrap_or_default();
    for other in text(REAL_IP).and_then(parse).into_iter().chain(peer.map(|ip| ip.to_canonical())) {
        if !found.contains(&other) {
            found.push(other);
        }
    }
    found
}

pub(super) fn user_agent(headers: &HeaderMap) -> String {
    let agent = headers.get(USER_AGENT).and_then(|v| v.to_str().ok()).unwrap_or_default();
    match agent.get(..MAX_USER_AGENT_BYTES) {
        Some(head) if agent.len() > MAX_USER_AGENT_BYTES => format!("{head}...TRUNCATED"),
        _ => agent.to_owned(),
    }
}

/// Returns the response status: the Status object if the response was one, otherwise only the code.
pub(super) fn response_status(code: u16, body: Option<&[u8]>) -> ResponseStatus {
    let parsed = body.filter(|_| code >= 400).and_then(|b| serde_json::from_slice::<Value>(b).ok());
    match parsed {
        Some(status) if status["kind"] == "Status" => status_fields(status),
        _ => ResponseStatus::Code(code),
    }
}

/// Status recorded after a panic, as in Kubernetes.
pub(super) fn panic_status(what: &str) -> ResponseStatus {
    status_fields(Status::internal(format!("APIServer panic'd: {what}")).to_json())
}

/// Status recorded when the client disconnected before the response. The request may still take effect.
pub(super) fn client_disconnected() -> ResponseStatus {
    status_fields(Status::timeout("the client disconnected before the response").to_json())
}

fn status_fields(mut status: Value) -> ResponseStatus {
    if let Some(fields) = status.as_object_mut() {
        fields.remove("kind");
        fields.remove("apiVersion");
    }
    ResponseStatus::Fields(status)
}

/// Returns the JSON to record; none if it is invalid. It is parsed, not copied: line breaks in a body would split the line in
/// the log, and a receiver would reject a whole batch with one deeply nested body.
pub(super) fn object(bytes: &[u8], omit_managed_fields: bool) -> Option<Arc<Value>> {
    let mut value: Value = serde_json::from_str(&base::go_json::valid_unicode(bytes)).ok()?;
    if !omit_managed_fields {
        return Some(Arc::new(value));
    }
    remove_managed_fields(&mut value);
    for list in ["items", "rows"] {
        for item in value.get_mut(list).and_then(Value::as_array_mut).into_iter().flatten() {
            remove_managed_fields(item);
            // Rows of a Table contain their object.
            item.get_mut("object").into_iter().for_each(remove_managed_fields);
        }
    }
    Some(Arc::new(value))
}

fn remove_managed_fields(object: &mut Value) {
    if let Some(meta) = object.get_mut("metadata").and_then(Value::as_object_mut) {
        meta.remove("managedFields");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn source_ips_include_proxies_and_long_user_agents_are_truncated() {
        let mut headers = HeaderMap::new();
        headers.insert("x-forwarded-for", "10.0.0.1, nonsense, 10.0.0.2".parse().unwrap());
        headers.insert("x-real-ip", "10.0.0.2".parse().unwrap());
        let peer = "::ffff:10.0.0.9".parse().unwrap();
        let ips: Vec<String> = source_ips(&headers, Some(peer)).iter().map(ToString::to_string).collect();
        assert_eq!(ips, ["10.0.0.1", "10.0.0.2", "10.0.0.9"]);
        headers.insert(USER_AGENT, "a".repeat(2000).parse().unwrap());
        assert_eq!(user_agent(&headers), format!("{}...TRUNCATED", "a".repeat(1024)));
    }

    fn event(method: http::Method, path: &str) -> Event {
        let info = Arc::new(RequestInfo::parse(&method, path, false, None));
        Event::new(
            Level::Request,
            "id",
            path.to_owned(),
            info,
            "2026-01-02T03:04:05.120000999Z".parse().unwrap(),
        )
    }

    fn json(event: &Event) -> String {
        String::from_utf8(event.to_json()).unwrap()
    }

    #[test]
    fn an_event_has_all_its_fields_in_the_order_of_kubernetes() {
        let mut event = event(http::Method::PUT, "/apis/apps/v1/namespaces/a/deployments/d%22/scale");
        let extra = [("k\n".to_owned(), vec!["1".to_owned(), "2".to_owned()])].into();
        event.user = Some(User { uid: "u".into(), extra, ..User::new("n\"", &["g", "h"]) }.into());
        event.impersonated_user = Some(User::new("other", &[]).into());
        event.impersonation_constraint = Some("verb".into());
        event.source_ips = vec!["10.0.0.1".parse().unwrap(), "::1".parse().unwrap()];
        (event.stage, event.user_agent) = (Stage::ResponseComplete, "agent\\".into());
        event.body_identity = ObjectIdentity::from_json(br#"{"metadata":{"resourceVersion":"7","uid":"x"}}"#);
        event.response_status = Some(response_status(404, Some(br#"{"kind":"Status","code":404}"#)));
        (event.request_object, event.response_object) = (object(b"[\n1]", false), object(b"{}", false));
        event.stage_timestamp = Timestamp::UNIX_EPOCH;
        event.annotations.insert("a".into(), "\t".into());
        let expected = concat!(
            r#"{"kind":"Event","apiVersion":"audit.k8s.io/v1","level":"Request","auditID":"id","stage":"ResponseComplete","#,
            r#""requestURI":"/apis/apps/v1/namespaces/a/deployments/d%22/scale","verb":"update","#,
            r#""user":{"username":"n\"","uid":"u","groups":["g","h"],"extra":{"k\n":["1","2"]}},"#,
            r#""impersonatedUser":{"username":"other"},"authenticationMetadata":{"impersonationConstraint":"verb"},"#,
            r#""sourceIPs":["10.0.0.1","::1"],"userAgent":"agent\\","objectRef":{"resource":"deployments","namespace":"a","#,
            r#""name":"d\"","uid":"x","apiGroup":"apps","apiVersion":"v1","resourceVersion":"7","subresource":"scale"},"#,
            r#""responseStatus":{"code":404},"requestObject":[1],"responseObject":{},"#,
            r#""requestReceivedTimestamp":"2026-01-02T03:04:05.120000Z","stageTimestamp":"1970-01-01T00:00:00.000000Z","#,
            r#""annotations":{"a":"\t"}}"#,
        );
        assert_eq!(json(&event), expected);
    }

    #[test]
    fn empty_fields_are_omitted_and_successes_have_only_a_code() {
        let mut event = event(http::Method::GET, "/version");
        event.response_status = Some(response_status(200, Some(br#"{"kind":"Status","code":404}"#)));
        let expected = concat!(
            r#"{"kind":"Event","apiVersion":"audit.k8s.io/v1","level":"Request","auditID":"id","stage":"RequestReceived","#,
            r#""requestURI":"/version","verb":"get","user":{"username":""},"responseStatus":{"metadata":{},"code":200},"#,
            r#""requestReceivedTimestamp":"2026-01-02T03:04:05.120000Z","stageTimestamp":"2026-01-02T03:04:05.120000Z"}"#,
        );
        assert_eq!(json(&event), expected);
    }

    #[test]
    fn managed_fields_are_omitted_if_configured() {
        let text = r#"{"kind":"List","items":[{"metadata":{"name":"a","managedFields":[1]}}],"metadata":{}}"#;
        let kept = object(text.as_bytes(), false).unwrap();
        assert_eq!(*kept, serde_json::from_str::<Value>(text).unwrap());
        let left = object(text.as_bytes(), true).unwrap();
        assert_eq!(
            *left,
            api::json::json!({"kind": "List", "items": [{"metadata": {"name": "a"}}], "metadata": {}})
        );
        assert!(object(b"not JSON", true).is_none());
    }

    #[test]
    fn object_ref_is_completed_from_the_request_body() {
        let mut event = event(http::Method::POST, "/api/v1/namespaces/a/pods");
        event.body_identity =
            ObjectIdentity::from_json(br#"{"metadata":{"name":"p","namespace":"b","uid":"u"}}"#);
        let expected =
            r#""objectRef":{"resource":"pods","namespace":"a","name":"p","uid":"u","apiVersion":"v1"}"#;
        assert!(json(&event).contains(expected), "{}", json(&event));
    }
}
