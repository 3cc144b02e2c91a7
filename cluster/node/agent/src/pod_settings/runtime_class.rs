//! Selects the runtime handler of a pod by its RuntimeClass.

use std::time::Duration;

use client::Api;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::node::v1::RuntimeClass;
use runtime::{BUILT_IN_HANDLERS, Handler};

use crate::pod::spec;

/// Usual name of the RuntimeClass, and of the handler, of NVIDIA's container runtime.
pub const NVIDIA: &str = "nvidia";

/// Time limit for reading a RuntimeClass.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Error of a pod's RuntimeClass.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ClassError {
    #[error("runtimeclass.node.k8s.io \"{0}\" not found")]
    NotFound(String),
    #[error("failed to lookup RuntimeClass {name}: {error}")]
    Unavailable { name: String, error: String },
    #[error("rpc error: failed to get sandbox runtime: no runtime for \"{0}\" is configured")]
    NoHandler(String),
}

/// Returns the handler that `pod` requires, out of the node's `handlers`; `None` for the built-in runtime.
pub async fn select(
    client: &kube::Client,
    handlers: &[Handler],
    pod: &Pod,
) -> Result<Option<Handler>, ClassError> {
    let name = spec::spec(pod).runtime_class_name.as_deref().unwrap_or_default();
    if name.is_empty() {
        return Ok(None);
    }
    let api: Api<RuntimeClass> = Api::all(client.clone());
    let unavailable = |error| ClassError::Unavailable { name: name.to_owned(), error };
    let found = tokio::time::timeout(TIMEOUT, api.get_opt(name)).await;
    let found = found.map_err(|_| unavailable("no response from an API server".to_owned()))?;
    match found.map_err(|error| unavailable(error.to_string()))? {
        None => Err(ClassError::NotFound(name.to_owned())),
        Some(class) => find(handlers, &class.handler),
    }
}

/// Returns the handler with this name; `None` for the built-in runtime. That also replaces NVIDIA's, which only adds GPUs to runc.
pub fn find(handlers: &[Handler], name: &str) -> Result<Option<Handler>, ClassError> {
    match handlers.iter().find(|handler| handler.name == name) {
        None if !BUILT_IN_HANDLERS.contains(&name) && name != NVIDIA => {
            Err(ClassError::NoHandler(name.to_owned()))
        }
        found => Ok(found.cloned()),
    }
}
