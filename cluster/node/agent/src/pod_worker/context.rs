//! Context of a pod worker.

use crate::pod::workers::Inbox;
use crate::pod_settings::sources::PodSources;
use crate::volumes::PodVolumes;

/// ConfigMaps and Secrets, volumes, and the worker of one pod.
pub struct PodContext {
    pub sources: PodSources,
    pub volumes: PodVolumes,
    pub inbox: Inbox,
}
