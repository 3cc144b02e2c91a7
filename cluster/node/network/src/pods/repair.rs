//! Repairs the links of running pods: the node's end with its routes, neighbours and sysctls, or the whole pair if it was
//! deleted. The inside of a pod is left alone, since its containers may configure it.

use std::collections::{BTreeMap, HashMap};
use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;

use super::link::{self, PodLinkConfig};
use crate::kernel::drift::{DriftWatch, Facts};
use crate::kernel::sysctl::LinkSysctls;
use crate::kernel::{self, Kernel, KernelError, netns};

/// The links that no call of `attach` or `detach` is changing.
#[derive(Default)]
pub struct AttachedPods(Mutex<BTreeMap<String, Arc<AttachedPod>>>);

struct AttachedPod {
    config: PodLinkConfig,
    /// `None` for a pod that an earlier process has attached.
    namespace: Option<NamespaceRef>,
    /// Held during a repair.
    repair: tokio::sync::Mutex<()>,
}

/// A reference that does not keep a network namespace alive.
pub struct NamespaceRef {
    path: PathBuf,
    inode: u64,
}

impl NamespaceRef {
    pub fn new(path: &Path, namespace: &File) -> io::Result<Self> {
        Ok(Self { path: path.to_owned(), inode: namespace.metadata()?.ino() })
    }

    /// Returns `None` if the namespace has ended. Its path may be that of another process by now.
    fn open(&self) -> Option<File> {
        netns::open(&self.path)
            .ok()
            .filter(|file| file.metadata().is_ok_and(|found| found.ino() == self.inode))
    }
}

impl AttachedPods {
    pub fn insert(&self, config: PodLinkConfig, namespace: Option<NamespaceRef>) {
        let pod = AttachedPod { config, namespace, repair: tokio::sync::Mutex::default() };
        self.0.lock().insert(pod.config.lease.uid.clone(), Arc::new(pod));
    }

    /// Returns when the pod's link is no longer repaired.
    pub async fn remove(&self, uid: &str) {
        let Some(pod) = self.0.lock().remove(uid) else { return };
        drop(pod.repair.lock().await);
    }

    /// Keeps the links intact until the future is dropped.
    pub async fn keep_intact(self: Arc<Self>, kernel: Kernel, mut drift_watch: DriftWatch) {
        loop {
            let result = self.repair_all(&kernel, &mut drift_watch).await;
            drift_watch.finish(result);
            drift_watch.alert().await;
        }
    }

    async fn repair_all(&self, kernel: &Kernel, drift_watch: &mut DriftWatch) -> Result<(), KernelError> {
        let pods: Vec<_> = self.0.lock().values().cloned().collect();
        drift_watch.set_pods(pods.len());
        let sysctls = LinkSysctls::open();
        let mut result = pods.iter().try_for_each(|pod| pod.config.sysctls().override_udev(&sysctls));
        // A list of the kernel may lack an entry if others change while it is read.
        let suspects = damaged(kernel, &sysctls, pods).await?.into_iter().map(|damage| damage.pod).collect();
        for Damage { pod, has_link, drift } in damaged(kernel, &sysctls, suspects).await? {
            let config = &pod.config;
            let _repair = pod.repair.lock().await;
            // Otherwise the pod was attached or detached while the kernel was read.
            if !self.0.lock().get(&config.lease.uid).is_some_and(|current| Arc::ptr_eq(current, &pod)) {
                continue;
            }
            // The link of a sandbox that has ended is removed with its namespace.
            let namespace = pod.namespace.as_ref().map(NamespaceRef::open);
            let repaired = match (has_link, namespace) {
                (_, Some(None)) | (false, None) => continue,
                (true, _) => {
                    drift_watch.damaged(&drift);
                    link::configure_node(kernel, config).await
                }
                (false, Some(Some(namespace))) => {
                    drift_watch.damaged(&drift);
                    link::attach(kernel, &namespace, config).await
                }
            };
            result = result.and(repaired);
        }
        result
    }
}

struct Damage {
    pod: Arc<AttachedPod>,
    has_link: bool,
    drift: String,
}

/// Returns those of `pods` whose link differs from its configuration.
async fn damaged(
    kernel: &Kernel,
    sysctls: &LinkSysctls,
    pods: Vec<Arc<AttachedPod>>,
) -> Result<Vec<Damage>, KernelError> {
    if pods.is_empty() {
        return Ok(Vec::new());
    }
    let mut facts = Facts::default();
    let links = kernel.links().await?;
    facts.read_routes(kernel).await?;
    facts.read_neighbours(kernel).await?;
    let links: HashMap<_, _> =
        links.iter().filter_map(|link| Some((kernel::link_name(link)?, link))).collect();
    let damage = |pod: Arc<AttachedPod>| {
        let found = links.get(&*pod.config.node_interface()).copied();
        let found = found.filter(|found| link::is_of(found, &pod.config.lease));
        Some(Damage { drift: pod.config.drift(found, &facts, sysctls)?, has_link: found.is_some(), pod })
    };
    Ok(pods.into_iter().filter_map(damage).collect())
}
