//! Schemas, patches, managed fields and OpenAPI. The expectations are Kubernetes' behaviour.

mod custom;
mod hostile;
mod large;
mod managed;
mod openapi;
mod patches;
mod walks;

use api::json::Value;

/// Converts YAML to JSON, for readable tables.
pub fn yaml(text: &str) -> Value {
    serde_saphyr::from_str(text).expect("the test's YAML is well-formed")
}
