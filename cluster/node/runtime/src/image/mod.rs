//! Images: names, store, registries, archives and built-in images.
//!
//! Files below `ROOT/images`: `blobs/sha256/HEX` are manifests and configurations, `layers/HEX` unpacked
//! layers (named by the first digits of their uncompressed digest, which is complete in `digests/HEX`),
//! `implied/HEX` the layer's implied directories, `index.json` the list of images, `partial/HEX` incomplete
//! downloads of compressed layers, which are deleted after unpacking.
//!
//! Map: `name` image references, `document` manifests and configurations, [`go`] Go's JSON and base64, `store` the list of
//! images and the blobs; `tarball` reads tar streams, `layer` unpacks them; `archive` imports archives, `extracted` has their files,
//! `directory` imports a directory of them; `registry` the client, with mirrors and tokens, `download` the download of a blob, `pull` the
//! pull of an image; `cache` the pulled blobs that nodes share, `loaded` the images that were loaded into a local cluster; `builtin` the
//! images included in this program, `program` the image of the program itself.

mod archive;
mod builtin;
mod cache;
mod directory;
mod document;
mod download;
mod extracted;
pub mod go;
mod layer;
mod loaded;
mod name;
mod program;
mod pull;
mod registry;
mod store;
mod tarball;

pub(crate) use archive::import as import_archive;
pub(crate) use builtin::{NAMES as BUILT_IN, TOOLS, install as install_builtin};
pub use cache::BlobCache;
pub(crate) use directory::import as import_directory;
pub(crate) use document::architecture;
pub use loaded::{LoadedImage, LoadedImages, is_id_prefix, stream_digest};
pub use name::{is_digest, normalize, redact_credentials, repository};
pub use program::NAME as GATEWAY_IMAGE;
pub(crate) use program::{install as install_program, install_if_changed as install_changed_program};
pub(crate) use pull::Puller;
pub use pull::{PullProgress, Pulled, Pulling, RegistrySource, Requester};
pub use registry::tls::check_registries;
pub(crate) use store::{Claim, Record, Store, UnfinishedPulls};

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// Default configuration of containers, from an image.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImageConfig {
    /// `user[:group]`, names or IDs; empty means root.
    pub user: String,
    /// Environment variables, `KEY=VALUE`.
    pub env: Vec<String>,
    /// Program and its first arguments.
    pub entrypoint: Vec<String>,
    /// Default arguments, which a container may replace.
    pub cmd: Vec<String>,
    /// Working directory; empty means `/`.
    pub working_dir: String,
    /// Signal to stop the container, for example `SIGQUIT`; empty means SIGTERM.
    pub stop_signal: String,
    /// Paths declared as volumes.
    pub volumes: Vec<String>,
    /// Exposed ports, for example `8080/tcp`.
    pub exposed_ports: Vec<String>,
    /// Labels.
    pub labels: BTreeMap<String, String>,
}

impl ImageConfig {
    /// Returns the user ID for the check of `runAsNonRoot`: root without a user, `None` for a name.
    pub fn uid(&self) -> Option<u32> {
        let user = self.user.split(':').next().unwrap_or_default();
        if user.is_empty() { Some(0) } else { user.parse().ok() }
    }
}

/// An image in the store.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImageInfo {
    /// Digest of its configuration, `sha256:...`.
    pub id: String,
    /// Normalised names, `docker.io/library/busybox:latest`.
    pub names: Vec<String>,
    /// Normalised names with the manifest's digest, `docker.io/library/busybox@sha256:...`.
    pub digests: Vec<String>,
    /// Total size of its blobs, in bytes.
    pub size: u64,
    /// Default configuration of containers.
    pub config: ImageConfig,
}

/// Images used by pods, whatever the state of their containers: maps the reference in the pod's specification
/// to the name of one such pod.
pub type NeededImages = BTreeMap<String, String>;

/// Condition for [`crate::Runtime::remove_image`].
#[derive(Debug, Clone, Copy)]
pub enum Removal<'a> {
    /// Remove the image only if neither a container nor one of these pods uses it.
    Unneeded(&'a NeededImages),
    /// Remove the image in any case.
    Forced,
}
