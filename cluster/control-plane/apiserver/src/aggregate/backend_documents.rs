//! Documents of a backend.

use std::sync::Arc;

use api::json::Value;

/// Documents of one backend.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct BackendDocuments {
    /// Resources in the format of aggregated discovery.
    pub resources: Vec<Value>,
    /// Success of the last request for them.
    pub fresh: bool,
    /// Path of the OpenAPI v3 document, relative to the server.
    pub v3_url: Option<String>,
    /// The OpenAPI v2 document.
    pub v2: Option<Arc<Value>>,
    pub v2_etag: String,
}
