//! The requests of the simulation.

use api::json::{Value, json, text};
use api::meta;
use http::Method;

use crate::objects::{Name, uid};

const JSON: &str = "application/json";
const MERGE: &str = "application/merge-patch+json";
const STRATEGIC: &str = "application/strategic-merge-patch+json";

/// The next step for one object.
pub enum Step {
    None,
    Quick(Vec<Write>),
    /// A step that takes longer in a real cluster than the reactions of controllers, such as the start of a pod.
    Slow(Write),
    /// The pod waits for a ConfigMap or Secret.
    Wait(Option<Write>),
}

impl From<Option<Write>> for Step {
    fn from(write: Option<Write>) -> Self {
        write.map_or(Self::None, |write| Self::Quick(vec![write]))
    }
}

/// Except for [`Write::merge`], the object is of the core group.
pub struct Write {
    object: Name,
    method: Method,
    path: String,
    content_type: &'static str,
    body: Value,
}

impl Write {
    pub fn create(object: Value) -> Self {
        let path = collection_of(&plural_of(&object), &object);
        Self {
            object: Name::from_object(&object),
            method: Method::POST,
            path,
            content_type: JSON,
            body: object,
        }
    }

    pub fn patch(object: &Value, patch: Value) -> Self {
        Self::merge(&plural_of(object), object, patch)
    }

    /// A merge patch that applies only to this version of the object.
    pub fn merge(plural: &str, object: &Value, mut patch: Value) -> Self {
        api::json::copy(object, &mut patch, "metadata.resourceVersion");
        let path = format!("{}/{}", collection_of(plural, object), client::url_encode(meta::name(object)));
        Self {
            object: Name::from_object(object),
            method: Method::PATCH,
            path,
            content_type: MERGE,
            body: patch,
        }
    }

    pub fn status(object: &Value, status: Value) -> Self {
        let write = Self::patch(object, json!({}));
        let body = json!({"metadata": {"uid": uid(object)}, "status": status});
        Self { path: format!("{}/status", write.path), content_type: STRATEGIC, body, ..write }
    }

    pub fn delete(object: &Value, grace_period_s: Option<i64>) -> Self {
        let body = json!({"preconditions": {"uid": uid(object)}, "gracePeriodSeconds": grace_period_s});
        Self { method: Method::DELETE, content_type: JSON, body, ..Self::patch(object, json!({})) }
    }
}

fn plural_of(object: &Value) -> String {
    format!("{}s", text(object, "kind").to_lowercase())
}

fn collection_of(plural: &str, object: &Value) -> String {
    let root = crate::objects::api_path(text(object, "apiVersion"));
    match meta::namespace(object) {
        "" => format!("{root}/{plural}"),
        namespace => format!("{root}/namespaces/{namespace}/{plural}"),
    }
}

/// A write that the copy has refused.
pub struct RefusedWrite {
    pub object: Name,
    pub message: String,
}

/// Sends the writes for one object in their order. If it has changed, it gets another step anyway.
pub async fn send(client: &kube::Client, writes: Vec<Write>) -> Result<(), RefusedWrite> {
    for Write { object, method, path, content_type, body } in writes {
        let request = http::Request::builder()
            .method(method)
            .uri(path)
            .header(http::header::CONTENT_TYPE, content_type);
        let request = request
            .body(api::json::to_vec(&body))
            .map_err(|error| RefusedWrite { object: object.clone(), message: error.to_string() })?;
        match client.request_text(request).await {
            Ok(_) => {}
            Err(kube::Error::Api(status)) if matches!(status.code, 404 | 409) => break,
            Err(error) => return Err(RefusedWrite { object, message: client::error_message(&error) }),
        }
    }
    Ok(())
}
