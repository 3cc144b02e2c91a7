//! Container IDs in the API: `RUNTIME://ID`.

use k8s_openapi::api::core::v1::Pod;

/// Runtime name in the container IDs of a pod.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum IdPrefix {
    /// Many tools accept only the names of well-known runtimes, and then use the CRI socket or the cgroups.
    #[default]
    Containerd,
    /// The name that the Node and the CRI socket report.
    Trireme,
}

impl IdPrefix {
    /// Parses a runtime name.
    pub fn from_name(name: &str) -> Option<IdPrefix> {
        [IdPrefix::Containerd, IdPrefix::Trireme].into_iter().find(|prefix| prefix.name() == name)
    }

    /// Returns the prefix in a pod's status. The pod keeps it, because another ID would look like a restart.
    pub fn reported(pod: &Pod) -> Option<IdPrefix> {
        let status = pod.status.as_ref()?;
        let containers = status.container_statuses.iter().chain(&status.init_container_statuses).flatten();
        let mut ids = containers.filter_map(|container| container.container_id.as_deref());
        ids.find_map(|id| IdPrefix::from_name(id.split_once("://")?.0))
    }

    /// Returns the ID as the API shows it.
    pub fn full_id(self, id: &str) -> String {
        format!("{}://{id}", self.name())
    }

    fn name(self) -> &'static str {
        match self {
            IdPrefix::Containerd => "containerd",
            IdPrefix::Trireme => "trireme",
        }
    }
}

/// Returns the ID without its prefix.
pub fn bare_id(id: &str) -> &str {
    id.rsplit_once("://").map_or(id, |(_, bare)| bare)
}
