//! Errors: one enum per family of operations, one variant per failure.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use thiserror::Error;

/// Failure to open the runtime.
#[derive(Debug, Error)]
pub enum OpenError {
    /// A directory or file of the root could not be created or read.
    #[error("runtime root {path}: {source}")]
    Root {
        /// Path of the directory or file.
        path: PathBuf,
        /// Cause.
        source: io::Error,
    },
    /// No cgroup hierarchy is usable.
    #[error("cgroups: {0}")]
    Cgroup(io::Error),
    /// The image store or the built-in images are damaged.
    #[error(transparent)]
    Images(#[from] ImageError),
    /// Another running agent uses this root.
    #[error("runtime root {0} is in use by another process")]
    Busy(PathBuf),
    /// The kernel lacks a required feature.
    #[error("this kernel is too old or restricted: {0}")]
    Kernel(&'static str),
}

/// Invalid definition of a runtime handler.
#[derive(Debug, Error)]
pub enum HandlerError {
    /// The definition is malformed.
    #[error("invalid runtime handler {definition:?}: {reason}")]
    Invalid {
        /// The definition.
        definition: String,
        /// Reason.
        reason: &'static str,
    },
    /// Two definitions have the same name.
    #[error("runtime handler {0:?} is defined twice")]
    Duplicate(String),
    /// The program is missing or does not run.
    #[error("runtime handler {name:?}: cannot use the program {program:?}: {reason}")]
    Program {
        /// Name of the handler.
        name: String,
        /// The program, as defined.
        program: String,
        /// Reason.
        reason: String,
    },
}

/// Failure of an operation on a sandbox or container.
#[derive(Debug, Error)]
pub enum RuntimeError {
    /// The sandbox does not exist.
    #[error("sandbox {0} not found")]
    SandboxNotFound(String),
    /// The container does not exist.
    #[error("container {0} not found")]
    ContainerNotFound(String),
    /// The specification is invalid.
    #[error("invalid {field}: {reason}")]
    Invalid {
        /// Name of the field.
        field: &'static str,
        /// Reason.
        reason: String,
    },
    /// The specification requires a feature that only the machine's root can provide.
    #[error("{0} cannot work on a node without root: remove it, or create the cluster with sudo")]
    NeedsRoot(&'static str),
    /// The sandbox's runtime handler lacks a feature that the specification requires.
    #[error("runtime handler {handler:?} does not support {feature}")]
    Unsupported {
        /// Name of the handler.
        handler: String,
        /// The feature, by its name in a pod.
        feature: &'static str,
    },
    /// It already exists with another specification, or its state does not allow the operation.
    #[error("{what} {id} is {state}")]
    WrongState {
        /// `container` or `sandbox`.
        what: &'static str,
        /// ID of the container or sandbox.
        id: String,
        /// Its current state.
        state: String,
    },
    /// The image is not present.
    #[error("image {0:?} not found")]
    ImageNotFound(String),
    /// The container's first process could not be executed; the container is `Exited`.
    #[error("{message}")]
    Start {
        /// Exit code as in Kubernetes: 127 if not found, 126 if not executable, 128 otherwise.
        exit_code: i32,
        /// For example `exec: "foo": executable file not found in $PATH`.
        message: String,
    },
    /// The sandbox could not be set up.
    #[error("sandbox setup: {0}")]
    SandboxSetup(String),
    /// The shim does not respond or has exited.
    #[error("shim of sandbox {sandbox}: {source}")]
    Shim {
        /// ID of the sandbox.
        sandbox: String,
        /// Cause.
        source: io::Error,
    },
    /// The guard of a fenced pod cannot be started, or does not respond.
    #[error("guard of sandbox {sandbox}: {source}")]
    Guard {
        /// ID of the sandbox.
        sandbox: String,
        /// Cause.
        source: io::Error,
    },
    /// The shim sent an invalid response.
    #[error("shim of sandbox {sandbox} sent an unexpected reply: {detail}")]
    Protocol {
        /// ID of the sandbox.
        sandbox: String,
        /// The response.
        detail: String,
    },
    /// A file or directory could not be read or written.
    #[error("{path}: {source}")]
    Io {
        /// Path of the file or directory.
        path: PathBuf,
        /// Cause.
        source: io::Error,
    },
    /// A cgroup file could not be read or written.
    #[error("cgroup {path}: {source}")]
    Cgroup {
        /// Path of the cgroup.
        path: PathBuf,
        /// Cause.
        source: io::Error,
    },
    /// Failure of the image store.
    #[error(transparent)]
    Image(#[from] ImageError),
}

impl RuntimeError {
    /// Returns a function that adds the path of a file or directory to an I/O error.
    pub(crate) fn io(path: &Path) -> impl FnOnce(io::Error) -> RuntimeError + '_ {
        move |source| RuntimeError::Io { path: path.to_path_buf(), source }
    }
}

/// Failure to run a process inside a container.
#[derive(Debug, Error)]
pub enum ExecError {
    /// The program could not be executed.
    #[error("{message}")]
    Start {
        /// 127 if not found, 126 if not executable, 128 otherwise.
        exit_code: i32,
        /// For example `exec: "foo": executable file not found in $PATH`.
        message: String,
    },
    /// It did not exit in time and was killed.
    #[error("command timed out after {0:?}")]
    Timeout(Duration),
    /// The shim did not start it in time, for example because it waits for a disk.
    #[error("the runtime did not start the command within {0:?}")]
    NotStarted(Duration),
    /// All other failures.
    #[error(transparent)]
    Runtime(#[from] RuntimeError),
}

/// Failure to pull an image. The variant determines the reason in the pod's status.
#[derive(Debug, Error)]
pub enum PullError {
    /// The image name is not a valid reference.
    #[error("couldn't parse image name {name:?}: {reason}")]
    InvalidName {
        /// The image name.
        name: String,
        /// Reason.
        reason: String,
    },
    /// The registry does not have the repository or tag.
    #[error("failed to pull image {image:?}: not found")]
    NotFound {
        /// Name of the image.
        image: String,
    },
    /// The registry requires (other) credentials.
    #[error("failed to pull image {image:?}: authorization failed: {reason}")]
    Unauthorized {
        /// Name of the image.
        image: String,
        /// Message of the registry.
        reason: String,
    },
    /// The registry is unreachable.
    #[error("failed to pull image {image:?}: registry {registry} is unreachable: {reason}")]
    Unreachable {
        /// Name of the image.
        image: String,
        /// Host of the registry.
        registry: String,
        /// Cause.
        reason: String,
    },
    /// The registry returned an error.
    #[error("failed to pull image {image:?}: registry {registry}: {reason}")]
    Registry {
        /// Name of the image.
        image: String,
        /// Host of the registry.
        registry: String,
        /// Message of the registry.
        reason: String,
    },
    /// The document is neither an index nor a manifest of a supported version, or has no image for this
    /// architecture.
    #[error("failed to pull image {image:?}: {reason}")]
    Manifest {
        /// Name of the image.
        image: String,
        /// Reason.
        reason: String,
    },
    /// The received data does not match the requested digest.
    #[error("failed to pull image {image:?}: digest mismatch: expected {expected}, got {got}")]
    BadDigest {
        /// Name of the image.
        image: String,
        /// Requested digest.
        expected: String,
        /// Digest of the received data.
        got: String,
    },
    /// The image could not be stored or unpacked.
    #[error("failed to pull image {image:?}: {source}")]
    Store {
        /// Name of the image.
        image: String,
        /// Cause.
        source: ImageError,
    },
    /// The mirrors and the registry have all failed.
    #[error("failed to pull image {image:?}: {}", list_errors(image, errors))]
    Endpoints {
        /// Name of the image.
        image: String,
        /// URL and error of each endpoint, in the order of the attempts.
        errors: Vec<(String, PullError)>,
    },
    /// Another task pulled the same image and failed with this error.
    #[error("{0}")]
    Shared(std::sync::Arc<PullError>),
}

fn list_errors(image: &str, errors: &[(String, PullError)]) -> String {
    let prefix = format!("failed to pull image {image:?}: ");
    let line = |(url, error): &(String, PullError)| {
        format!("from {url}: {}", error.to_string().trim_start_matches(&prefix))
    };
    errors.iter().map(line).collect::<Vec<_>>().join("; ")
}

impl PullError {
    /// Returns the error of the last endpoint.
    pub fn last(&self) -> &PullError {
        match self.root() {
            all @ PullError::Endpoints { errors, .. } => errors.last().map_or(all, |(_, error)| error),
            other => other,
        }
    }

    /// Returns the error inside [`PullError::Shared`].
    pub fn root(&self) -> &PullError {
        match self {
            PullError::Shared(inner) => inner.root(),
            other => other,
        }
    }
}

/// Failure of the image store.
#[derive(Debug, Error)]
pub enum ImageError {
    /// The image does not exist.
    #[error("image {0:?} not found")]
    NotFound(String),
    /// A container or pod uses the image.
    #[error("image {image:?} is in use by {user}")]
    InUse {
        /// Name of the image.
        image: String,
        /// A user of the image, for example `container 3f1c`.
        user: String,
    },
    /// The image name is not a valid reference.
    #[error("invalid image name {name:?}: {reason}")]
    InvalidName {
        /// The image name.
        name: String,
        /// Reason.
        reason: String,
    },
    /// A file of the store could not be read or written.
    #[error("{path}: {source}")]
    Io {
        /// Path of the file.
        path: PathBuf,
        /// Cause.
        source: io::Error,
    },
    /// The list of images is unreadable.
    #[error(
        "the list of images {path} is damaged ({reason}): remove its directory and restart the agent; \
         images are then pulled again, but imported ones must be imported again"
    )]
    DamagedIndex {
        /// Path of the list.
        path: PathBuf,
        /// Reason.
        reason: String,
    },
    /// The archive is neither a docker-save archive nor an OCI layout, or it is damaged.
    #[error("archive {path}: {reason}")]
    Archive {
        /// Path of the archive.
        path: PathBuf,
        /// Reason.
        reason: String,
    },
    /// The layer could not be unpacked.
    #[error("layer {digest}: {reason}")]
    Layer {
        /// Digest of the layer.
        digest: String,
        /// Cause.
        reason: String,
    },
    /// The content of a blob does not match its digest.
    #[error("digest mismatch: expected {expected}, got {got}")]
    BadDigest {
        /// Requested digest.
        expected: String,
        /// Digest of the content.
        got: String,
    },
    /// A manifest or image configuration is not supported.
    #[error("image document: {0}")]
    Document(String),
    /// Something exceeds its maximum size.
    #[error("{what} is larger than {limit} bytes")]
    TooLarge {
        /// Name of the data.
        what: &'static str,
        /// Maximum size in bytes.
        limit: u64,
    },
}
