//! Audit events (audit.k8s.io/v1 Event). No IO.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use api::Status;
use http::HeaderMap;
use http::header::USER_AGENT;
use jiff::Timestamp;
use serde::{Deserialize, Serialize, Serializer};
use serde_json::Value;

use super::policy::{Level, Stage};
use crate::request::RequestInfo;
use api::User;

/// Kubernetes' maxUserAgentLength, in bytes.
const MAX_USER_AGENT_BYTES: usize = 1024;

/// An audit event, with the fields in Kubernetes' order.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Event {
    kind: &'static str,
    api_version: &'static str,
    pub level: Level,
    #[serde(rename = "auditID")]
    pub audit_id: String,
    pub stage: Stage,
    #[serde(rename = "requestURI")]
    pub request_uri: String,
    pub verb: String,
    pub user: User,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub impersonated_user: Option<User>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub authentication_metadata: Option<AuthenticationMetadata>,
    #[serde(rename = "sourceIPs", skip_serializing_if = "Vec::is_empty")]
    pub source_ips: Vec<IpAddr>,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub user_agent: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub object_ref: Option<ObjectRef>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub response_status: Option<ResponseStatus>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub request_object: Option<Arc<Value>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub response_object: Option<Arc<Value>>,
    request_received_timestamp: MicroTime,
    pub stage_timestamp: MicroTime,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub annotations: BTreeMap<String, String>,
}

/// How the impersonation was permitted.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct AuthenticationMetadata {
    pub impersonation_constraint: String,
}

/// Reference to the requested object.
#[derive(Clone, Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct ObjectRef {
    #[serde(skip_serializing_if = "String::is_empty")]
    resource: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    namespace: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    name: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    uid: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    api_group: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    api_version: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    resource_version: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    subresource: String,
}

/// Status of a response.
#[derive(Clone, Debug, Serialize)]
#[serde(untagged)]
pub(super) enum ResponseStatus {
    Code {
        metadata: Empty,
        code: u16,
    },
    /// The fields of a Status object.
    Fields(Value),
}

#[derive(Clone, Debug, Serialize)]
pub(super) struct Empty {}

/// A time that is encoded as Kubernetes' MicroTime.
#[derive(Clone, Copy, Debug)]
pub(super) struct MicroTime(pub Timestamp);

impl Serialize for MicroTime {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&format_args!("{:.6}", self.0))
    }
}

impl Event {
    /// Creates the first event of a request; events of later stages are copies with more fields.
    pub(super) fn new(
        level: Level,
        audit_id: &str,
        uri: &str,
        info: &RequestInfo,
        received: Timestamp,
    ) -> Self {
        let object_ref = info.is_resource.then(|| ObjectRef {
            resource: info.resource.clone(),
            namespace: info.namespace.clone(),
            name: info.name.clone(),
            api_group: info.group.clone(),
            api_version: info.version.clone(),
            subresource: info.subresource.clone(),
            ..ObjectRef::default()
        });
        Self {
            kind: "Event",
            api_version: "audit.k8s.io/v1",
            level,
            audit_id: audit_id.to_owned(),
            stage: Stage::RequestReceived,
            request_uri: uri.to_owned(),
            verb: info.verb.to_owned(),
            user: User::default(),
            impersonated_user: None,
            authentication_metadata: None,
            source_ips: Vec::new(),
            user_agent: String::new(),
            object_ref,
            response_status: None,
            request_object: None,
            response_object: None,
            request_received_timestamp: MicroTime(received),
            stage_timestamp: MicroTime(received),
            annotations: BTreeMap::new(),
        }
    }

    /// Returns a copy without the request and response objects, annotated as truncated.
    pub(super) fn truncated(&self) -> Self {
        let mut event = Self { request_object: None, response_object: None, ..self.clone() };
        event.annotations.insert("audit.k8s.io/truncated".to_owned(), "true".to_owned());
        event
    }

    /// Fills fields of the object reference that are only in the body, not in the path.
    pub(super) fn complete_object_ref(&mut self, body: &[u8]) {
        let (Some(object_ref), Ok(object)) =
            (&mut self.object_ref, serde_json::from_slice::<RequestObject>(body))
        else {
            return;
        };
        let fill = |field: &mut String, value: String| {
            if field.is_empty() {
                *field = value;
            }
        };
        fill(&mut object_ref.namespace, object.metadata.namespace);
        fill(&mut object_ref.name, object.metadata.name);
        fill(&mut object_ref.uid, object.metadata.uid);
        fill(&mut object_ref.resource_version, object.metadata.resource_version);
    }
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct RequestObject {
    metadata: RequestObjectMetadata,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct RequestObjectMetadata {
    name: String,
    namespace: String,
    uid: String,
    resource_version: String,
}

/// Returns the source addresses: those in the headers of proxies, then the peer.
pub(super) fn source_ips(headers: &HeaderMap, peer: Option<IpAddr>) -> Vec<IpAddr> {
    let text = |name: &str| headers.get(name).and_then(|v| v.to_str().ok()).unwrap_or_default();
    let mut found: Vec<IpAddr> =
        text("x-forwarded-for").split(',').filter_map(|one| one.trim().parse().ok()).collect();
    let others = text("x-real-ip").trim().parse().ok().into_iter().chain(peer.map(|ip| ip.to_canonical()));
    for other in others {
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
        _ => ResponseStatus::Code { metadata: Empty {}, code },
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
    let mut value: Value = serde_json::from_slice(bytes).ok()?;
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

    #[test]
    fn times_have_six_digits_and_successes_only_a_code() {
        let time = MicroTime("2026-01-02T03:04:05.120000999Z".parse().unwrap());
        assert_eq!(serde_json::to_value(time).unwrap(), "2026-01-02T03:04:05.120000Z");
        let status =
            |code| serde_json::to_string(&response_status(code, Some(br#"{"kind":"Status","code":404}"#)));
        assert_eq!(status(200).unwrap(), r#"{"metadata":{},"code":200}"#);
        assert_eq!(status(404).unwrap(), r#"{"code":404}"#);
    }

    #[test]
    fn managed_fields_are_omitted_if_configured() {
        let text = r#"{"kind":"List","items":[{"metadata":{"name":"a","managedFields":[1]}}],"metadata":{}}"#;
        let kept = object(text.as_bytes(), false).unwrap();
        assert_eq!(*kept, serde_json::from_str::<Value>(text).unwrap());
        let left = object(text.as_bytes(), true).unwrap();
        assert_eq!(
            *left,
            serde_json::json!({"kind": "List", "items": [{"metadata": {"name": "a"}}], "metadata": {}})
        );
        assert!(object(b"not JSON", true).is_none());
    }

    #[test]
    fn object_ref_is_completed_from_the_request_body() {
        let info = RequestInfo::parse(&http::Method::POST, "/api/v1/namespaces/a/pods", false, None);
        let mut event =
            Event::new(Level::Metadata, "id", "/api/v1/namespaces/a/pods", &info, Timestamp::UNIX_EPOCH);
        event.complete_object_ref(br#"{"metadata":{"name":"p","namespace":"b","uid":"u"}}"#);
        let json = serde_json::to_value(&event).unwrap();
        assert_eq!(
            json["objectRef"],
            serde_json::json!({"resource": "pods", "namespace": "a", "name": "p", "uid": "u", "apiVersion": "v1"})
        );
        assert_eq!(json["requestReceivedTimestamp"], "1970-01-01T00:00:00.000000Z");
    }
}
