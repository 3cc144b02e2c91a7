//! Opens a root: checks the kernel, locks the directory, and reconnects to running shims.

use std::fs::{File, TryLockError};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;

use super::Runtime;
use super::guards::Guards;
use super::prepare::dir_name;
use super::sandbox_entry::SandboxEntry;
use super::sandbox_table::SandboxTable;
use super::shim_spawner::{ShimSpawner, TemplateCommand};
use super::user_ids::UserIdRanges;
use crate::cgroup::{Group, Layout};
use crate::error::{ImageError, OpenError};
use crate::image::{Puller, Store};
use crate::selinux::SandboxLabels;
use crate::spec::RuntimeConfig;
use crate::sys::id_map::is_rootless_node;
use crate::trash::{self, Trash};
use crate::tree::remove_tree;
use crate::wire::{self, ShimSpec, ShimState};

/// Time for which a starting agent waits for the response of a running shim.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const INSTALL_RETRY: Duration = Duration::from_secs(10);

fn root_error(path: &Path) -> impl FnOnce(io::Error) -> OpenError + '_ {
    move |source| OpenError::Root { path: path.to_path_buf(), source }
}

/// See [`Runtime::open`].
pub async fn open(cfg: RuntimeConfig) -> Result<Arc<Runtime>, OpenError> {
    check_kernel()?;
    let (program_dir, program) =
        crate::container::read_only_program(&cfg.shim_exe).map_err(root_error(&cfg.shim_exe))?;
    let root = cfg.root.clone();
    for sub in ["", "sandboxes", "containers", "images", trash::DIR] {
        let path = root.join(sub);
        std::fs::create_dir_all(&path).map_err(root_error(&path))?;
        if !sub.is_empty() {
            // Images contain programs that run as root for anyone who can execute them: no user of this
            // machine may access them.
            std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o700))
                .map_err(root_error(&path))?;
        }
    }
    let lock = lock(&root)?;
    let trash = Trash::open(root.join(trash::DIR));
    let layout = Layout::detect().map_err(OpenError::Cgroup)?;
    Group::new(&layout, &cfg.cgroup_parent).create().map_err(OpenError::Cgroup)?;
    check_device_list(&layout, &cfg.cgroup_parent).map_err(OpenError::Cgroup)?;
    let shim_spawner = ShimSpawner::start(TemplateCommand {
        program,
        _program_dir: program_dir,
        root: root.clone(),
        cgroup_parent: cfg.cgroup_parent.clone(),
        layout: layout.clone(),
    });
    let shim_spawner = Arc::new(shim_spawner.map_err(root_error(&cfg.shim_exe))?);
    let image_dir = root.join("images");
    let opened = tokio::task::spawn_blocking(move || {
        let store = Arc::new(Store::open(image_dir)?);
        store.sync_in_background();
        match crate::image::install_builtin(&store) {
            // After an upgrade on a full disk, only a running agent can free space.
            Err(error) if !store.list().is_empty() => {
                tracing::warn!(%error, "built-in images not updated yet");
                tokio::spawn(install_builtin_later(Arc::downgrade(&store)));
            }
            installed => installed?,
        }
        Ok::<_, ImageError>(store)
    });
    let images = opened.await.map_err(|e| root_error(&root)(io::Error::other(e)))??;
    let runtime = Arc::new(Runtime {
        loaded: cfg.registries.loaded_dir.clone().map(crate::image::LoadedImages::new).map(Arc::new),
        puller: Puller::new(images.clone(), cfg.registries.clone()),
        cfg,
        sandboxes: SandboxTable::new(layout.clone()),
        layout,
        guards: Guards::new(shim_spawner.clone()),
        pauses: Default::default(),
        shim_spawner,
        user_ids: UserIdRanges::default(),
        selinux: SandboxLabels::default(),
        images,
        has_gateway_image: false.into(),
        trash,
        other_trash: Default::default(),
        _lock: lock,
    });
    if let Err(error) = runtime.selinux.refresh() {
        tracing::warn!(%error, "state of SELinux unknown");
    }
    load_sandboxes(&runtime).await?;
    remove_orphans(&runtime)?;
    Ok(runtime)
}

/// Repeats the installation of the built-in images until it succeeds, or the store is closed.
async fn install_builtin_later(store: Weak<Store>) {
    loop {
        tokio::time::sleep(INSTALL_RETRY).await;
        let Some(store) = store.upgrade() else { return };
        if let Ok(Ok(())) = tokio::task::spawn_blocking(move || crate::image::install_builtin(&store)).await {
            return tracing::info!("built-in images updated");
        }
    }
}

/// Checks for mount_setattr (Linux 5.12), the most recent of the required system calls.
fn check_kernel() -> Result<(), OpenError> {
    use crate::sys;
    match sys::mount_setattr(sys::CWD, c"/", false, sys::MountAttr::default()) {
        Err(e) if e.raw_os_error() == Some(libc::ENOSYS) => {
            Err(OpenError::Kernel("mount_setattr is missing: Linux 5.12 or later is required"))
        }
        _ => Ok(()),
    }
}

/// Warns if this machine cannot enforce a list of devices.
fn check_device_list(layout: &Layout, cgroup_parent: &str) -> io::Result<()> {
    if is_rootless_node() {
        return Ok(());
    }
    let trial = Group::new(layout, Path::new(cgroup_parent).join("device-check"));
    trial.create()?;
    if let Err(error) = trial.restrict_devices(&[]) {
        tracing::warn!(%error, "cannot enforce device lists: mounts of unprivileged containers are nodev");
    }
    trial.remove()
}

fn lock(root: &Path) -> Result<File, OpenError> {
    let path = root.join("lock");
    let file = File::create(&path).map_err(root_error(&path))?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(OpenError::Busy(root.to_path_buf())),
        Err(TryLockError::Error(e)) => Err(root_error(&path)(e)),
    }
}

async fn load_sandboxes(runtime: &Arc<Runtime>) -> Result<(), OpenError> {
    let dir = runtime.cfg.root.join("sandboxes");
    let mut tasks = tokio::task::JoinSet::new();
    for item in std::fs::read_dir(&dir).map_err(root_error(&dir))? {
        let path = item.map_err(root_error(&dir))?.path();
        tasks.spawn(load_sandbox(runtime.clone(), path));
    }
    while let Some(done) = tasks.join_next().await {
        if let Err(error) = done {
            tracing::error!(%error, "loading a sandbox panicked");
        }
    }
    Ok(())
}

/// Reconnects to the shim of a sandbox, or loads the state that the shim has left.
async fn load_sandbox(runtime: Arc<Runtime>, path: PathBuf) {
    let spec = std::fs::read(path.join(wire::SPEC)).and_then(|b| Ok(serde_json::from_slice::<ShimSpec>(&b)?));
    let entry = match spec.and_then(|spec| SandboxEntry::open(path.clone(), spec)) {
        Ok(entry) => Arc::new(entry),
        Err(error) => {
            // Left by an agent that was killed while it created the sandbox, so that it cannot have a shim.
            tracing::warn!(path = %path.display(), %error, "removing an incomplete sandbox");
            if let Err(error) = remove_tree(&path) {
                tracing::warn!(path = %path.display(), %error, "cannot remove an incomplete sandbox");
            }
            return;
        }
    };
    runtime.user_ids.mark_allocated(entry.spec.first_user);
    runtime.selinux.mark_allocated(entry.id(), entry.spec.selinux.as_ref());
    runtime.sandboxes.insert(entry.clone());
    let response = tokio::time::timeout(RECONNECT_TIMEOUT, entry.watch()).await;
    if let Ok(Ok(connection)) = response {
        return runtime.sandboxes.receive_events(&entry, connection);
    }
    let is_slow = response.is_err();
    if !is_slow {
        crate::purge::kill_shim(&path);
    }
    let state = std::fs::read(path.join(wire::STATE));
    match state.and_then(|bytes| Ok(serde_json::from_slice::<ShimState>(&bytes)?)) {
        Ok(state) => entry.state.lock().merge(state),
        Err(error) => tracing::warn!(sandbox = entry.id(), %error, "cannot read the shim's state file"),
    }
    if is_slow {
        // It may wait for a disk or an NFS server, while its containers are healthy.
        tracing::warn!(sandbox = entry.id(), "shim does not respond: using its state file until it does");
        return runtime.sandboxes.receive_events_later(&entry);
    }
    runtime.sandboxes.handle_shim_exit(&entry).await;
}

/// Removes the directories of containers that belong to no sandbox.
fn remove_orphans(runtime: &Runtime) -> Result<(), OpenError> {
    let containers = runtime.containers();
    let known: std::collections::HashSet<&str> = containers.iter().map(|c| dir_name(&c.id)).collect();
    let dir = runtime.cfg.root.join("containers");
    for item in std::fs::read_dir(&dir).map_err(root_error(&dir))? {
        let item = item.map_err(root_error(&dir))?;
        if !known.contains(&*item.file_name().to_string_lossy()) {
            remove_tree(&item.path()).map_err(root_error(&item.path()))?;
        }
    }
    Ok(())
}
