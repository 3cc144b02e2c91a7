//! The keys of a cluster in the layouts of kubeadm and k3s, for its import and export.

pub(crate) mod exported;
pub(crate) mod imported;
