//! The requests of the simulation. All its objects are of the core group.

use anyhow::{Result, anyhow};
use api::json::{Value, json, text, texts};
use api::meta;
use http::Method;

use crate::objects::{Name, uid};

#[derive(Debug)]
pub struct Write {
    object: Name,
    method: Method,
    path: String,
    body: Value,
}

impl Write {
    pub fn create(object: Value) -> Self {
        Self {
            object: Name::from_object(&object),
            method: Method::POST,
            path: collection_of(&object),
            body: object,
        }
    }

    /// A strategic merge patch. It applies only to this version of the object.
    pub fn patch(object: &Value, mut patch: Value) -> Self {
        api::json::copy(object, &mut patch, "metadata.resourceVersion");
        Self::to_object(object, Method::PATCH, "", patch)
    }

    pub fn status(object: &Value, status: Value) -> Self {
        Self::to_object(
            object,
            Method::PATCH,
            "/status",
            json!({"metadata": {"uid": uid(object)}, "status": status}),
        )
    }

    pub fn delete(object: &Value, grace_period_s: Option<i64>) -> Self {
        let options = json!({"preconditions": {"uid": uid(object)}, "gracePeriodSeconds": grace_period_s});
        Self::to_object(object, Method::DELETE, "", options)
    }

    /// Removes the finalizers that match from an object that is being deleted.
    pub fn remove_finalizers(object: &Value, matches: impl Fn(&str) -> bool) -> Option<Self> {
        let found = Vec::from_iter(texts(object, "metadata.finalizers").filter(|name| matches(name)));
        let patch = json!({"metadata": {"$deleteFromPrimitiveList/finalizers": found}});
        (meta::is_deleting(object) && !found.is_empty()).then(|| Self::patch(object, patch))
    }

    fn to_object(object: &Value, method: Method, subresource: &str, body: Value) -> Self {
        let path =
            format!("{}/{}{subresource}", collection_of(object), client::url_encode(meta::name(object)));
        Self { object: Name::from_object(object), method, path, body }
    }
}

fn collection_of(object: &Value) -> String {
    let plural = format!("{}s", text(object, "kind").to_lowercase());
    match meta::namespace(object) {
        "" => format!("/api/v1/{plural}"),
        namespace => format!("/api/v1/namespaces/{namespace}/{plural}"),
    }
}

/// Sends the writes for one object in their order. If it has changed, it gets another step anyway.
pub async fn send(client: &kube::Client, writes: Vec<Write>) -> Result<()> {
    for Write { object, method, path, body } in writes {
        let content_type = if method == Method::PATCH {
            "application/strategic-merge-patch+json"
        } else {
            "application/json"
        };
        let request = http::Request::builder()
            .method(method)
            .uri(path)
            .header(http::header::CONTENT_TYPE, content_type);
        match client.request_text(request.body(api::json::to_vec(&body))?).await {
            Ok(_) => {}
            Err(kube::Error::Api(status)) if matches!(status.code, 404 | 409) => break,
            Err(error) => return Err(anyhow!("{object} ({})", client::error_message(&error))),
        }
    }
    Ok(())
}
