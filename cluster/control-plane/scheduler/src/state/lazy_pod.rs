//! The object of a pod, which the scheduler rarely reads once the pod has a node.

use client::Stored;
use k8s_openapi::api::core::v1::Pod;
use std::{
    ops::Deref,
    sync::{Arc, OnceLock},
};

/// Dereferences to the pod. That of a packed pod decodes it, and keeps it in memory: decisions read the fields of
/// [`super::pod_info::PodInfo`] for the pods on nodes.
#[derive(Debug)]
pub enum LazyPod {
    Decoded(Arc<Pod>),
    Packed(Stored<Pod>, OnceLock<Arc<Pod>>),
}

impl LazyPod {
    /// Returns the pod without keeping it in memory.
    pub fn read_once(&self) -> Arc<Pod> {
        match self {
            LazyPod::Decoded(pod) => pod.clone(),
            LazyPod::Packed(stored, decoded) => decoded.get().cloned().unwrap_or_else(|| stored.get()),
        }
    }

    pub fn shared(&self) -> &Arc<Pod> {
        match self {
            LazyPod::Decoded(pod) => pod,
            LazyPod::Packed(stored, decoded) => decoded.get_or_init(|| stored.get()),
        }
    }
}

impl Deref for LazyPod {
    type Target = Pod;

    fn deref(&self) -> &Pod {
        self.shared()
    }
}

impl PartialEq for LazyPod {
    fn eq(&self, other: &Self) -> bool {
        **self == **other
    }
}
