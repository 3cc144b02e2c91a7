//! `TRIREME_ENVTEST`: additions to what kube-apiserver does.

use anyhow::{Error, bail};

pub(super) const VARIABLE: &str = "TRIREME_ENVTEST";

/// The controllers that kube-controller-manager runs by default, and the scheduler.
const ALL: &str = "*,-bootstrap-signer,-token-cleaner,-service-lb,-certificate-authority-rotation,-default-storage-class,-gateway,-roll-on-change";
/// With the protection of volumes: only these controllers remove the finalizers of claims, on which a namespace would wait.
const GARBAGE_COLLECTION: &str =
    "garbage-collector,namespace,persistentvolumeclaim-protection,persistentvolume-protection";

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Mode {
    /// Value of `--controllers`.
    pub controllers: &'static str,
    pub simulated_nodes: Option<u8>,
}

impl std::str::FromStr for Mode {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let count = text.strip_prefix("nodes=").and_then(|count| count.parse().ok());
        let (controllers, simulated_nodes) = match text {
            "" => ("", None),
            "gc" => (GARBAGE_COLLECTION, None),
            "controllers" => (ALL, None),
            "nodes" => (ALL, Some(1)),
            _ if count.is_some() => (ALL, count),
            _ => bail!(
                "invalid {VARIABLE}={text}: must be gc, controllers, nodes, or nodes=N with N up to 255"
            ),
        };
        Ok(Self { controllers, simulated_nodes })
    }
}
