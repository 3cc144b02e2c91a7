//! Static pods: run by the node from manifest files, without an API server. The API servers themselves can run this
//! way.
//!
//! - `manifest`: parses a manifest (pure); `directory`: watches the manifest directory
//! - `mirror`: mirror pods, which represent static pods in the API

mod directory;
mod manifest;
mod mirror;

use std::sync::Arc;

use api::accessors::Annotated;
use api::well_known::CONFIG_SOURCE_ANNOTATION;
use k8s_openapi::api::core::v1::Pod;

pub use directory::{StaticPods, follow, read_now};
pub use manifest::mirrored_hash;
pub use mirror::MirrorPods;

/// Marks a pod from the API as such, whatever source its annotations specify.
pub fn from_api(mut pod: Arc<Pod>) -> Arc<Pod> {
    let source = pod.metadata.annotation(CONFIG_SOURCE_ANNOTATION);
    if source.is_some_and(|s| s != "api") && mirrored_hash(&pod).is_none() {
        let annotations = Arc::make_mut(&mut pod).metadata.annotations.get_or_insert_default();
        annotations.insert(CONFIG_SOURCE_ANNOTATION.to_owned(), "api".to_owned());
    }
    pod
}
