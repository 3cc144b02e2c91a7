//! The agent's side of the runtime: an async handle to images, sandboxes and containers.
//!
//! Map: `open` opens the root and reconnects to running shims; `sandboxes`, `containers` and `images` the
//! operations; `sandbox_table` all sandboxes and their events, `sandbox_entry` one sandbox and its cached
//! state; `shim_spawner` creates shims, `shim_connection` is the connection to one; `prepare` turns a
//! specification into a launch plan, `session` has the streams of exec and attach, `machine` capacity and
//! versions, `user_ids` the user ID ranges of pods; `direct` reaches sandboxes without an agent, and
//! `stop_all` stops all their containers; `guards` the deadlines of fenced pods; `abandoned` commands without a caller;
//! `file_labels` the SELinux labels of layers and volumes; `pauses` pauses of pods.

mod abandoned;
mod containers;
mod direct;
mod file_labels;
mod guards;
mod images;
mod machine;
mod open;
mod pauses;
mod prepare;
mod sandbox_entry;
mod sandbox_table;
mod sandboxes;
mod session;
mod shim_connection;
mod shim_spawner;
pub(crate) mod stop_all;
mod user_ids;

use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures::future::BoxFuture;
use tokio::sync::broadcast;

pub use containers::ExecOutput;
pub use direct::{DirectSandbox, ShimRelease};
pub use machine::system_uuid;
pub use pauses::Pause;
pub use session::{ExecSession, Reader, Resizer, Writer};
pub use stop_all::stop_all;

use crate::cgroup::Layout;
use crate::error::{OpenError, RuntimeError};
use crate::image::{LoadedImages, Puller, Store};
use crate::selinux::{SandboxLabels, Support};
use crate::spec::RuntimeConfig;
use crate::status::{Capacity, RuntimeEvent, VersionInfo};
use crate::trash::Trash;
use guards::Guards;
use sandbox_table::SandboxTable;
use shim_spawner::ShimSpawner;
use user_ids::UserIdRanges;

/// Containers and images of this machine. See the crate's description.
pub struct Runtime {
    cfg: RuntimeConfig,
    /// Cgroup hierarchies of this machine.
    layout: Layout,
    sandboxes: Arc<SandboxTable>,
    shim_spawner: Arc<ShimSpawner>,
    guards: Guards,
    pauses: pauses::Pauses,
    /// Allocated user ID ranges of pods.
    user_ids: UserIdRanges,
    selinux: SandboxLabels,
    images: Arc<Store>,
    puller: Puller,
    loaded: Option<Arc<LoadedImages>>,
    /// True once the gateway image has been built since the start. Locked during the build.
    has_gateway_image: tokio::sync::Mutex<bool>,
    trash: Arc<Trash>,
    other_trash: parking_lot::Mutex<Vec<Arc<Trash>>>,
    _lock: File,
}

impl Runtime {
    /// Opens the root and reconnects to the running shims.
    pub fn open(cfg: RuntimeConfig) -> BoxFuture<'static, Result<Arc<Runtime>, OpenError>> {
        Box::pin(async move { open::open(cfg).await })
    }

    /// Kills all shims and containers of a root and removes their mounts and cgroups; images are kept.
    /// Blocking; works without an agent.
    pub fn purge(root: &Path, cgroup_parent: &str) -> Result<(), RuntimeError> {
        crate::purge::purge(root, cgroup_parent)
    }

    /// Subscribes to events. After a `Lagged` error, read [`Runtime::containers`] again.
    pub fn events(&self) -> broadcast::Receiver<RuntimeEvent> {
        self.sandboxes.subscribe()
    }

    /// Waits while requests for new sandboxes are queued and none is taken up. Needs no disk, and works on any async runtime.
    pub async fn wait_for_progress(&self) {
        self.shim_spawner.wait_for_progress().await;
    }

    /// Returns the capacity of the machine.
    pub fn capacity(&self) -> Capacity {
        machine::capacity(&self.cfg.root)
    }

    /// Returns the directory of images and containers.
    pub fn root(&self) -> &Path {
        &self.cfg.root
    }

    /// Returns the versions and ids of the machine.
    pub fn version(&self) -> VersionInfo {
        machine::version(&self.layout)
    }

    /// Returns the state of SELinux when the last sandbox was created, or else when the runtime was opened.
    pub fn selinux_support(&self) -> Support {
        self.selinux.support()
    }

    /// Returns whether the containers of a sandbox get SELinux labels.
    pub fn has_selinux_labels(&self, id: &str) -> bool {
        self.sandboxes.get(id).is_ok_and(|entry| entry.spec.selinux.is_some())
    }

    /// Returns the directory of a container.
    fn container_dir(&self, id: &str) -> PathBuf {
        self.cfg.root.join("containers").join(prepare::dir_name(id))
    }
}
