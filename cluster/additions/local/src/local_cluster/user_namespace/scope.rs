//! The cgroup of a user's cluster: a scope that the user's systemd delegates.
//!
//! The scope is mounted over `/sys/fs/cgroup`, so nodes use the same paths as under root. It ends with its last process.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use super::outside::PendingCommand;
use host::process::find_program;

const CGROUPS: &str = "/sys/fs/cgroup";
/// Child of the scope for commands and daemons. A cgroup that has processes cannot pass controllers on.
const LEAF: &str = "trireme-daemons";
const TIMEOUT_SECONDS: u64 = 5;

/// Request for a new scope with this process.
pub struct ScopeRequest {
    unit: String,
    call: PendingCommand,
}

/// Prepares the request outside of the user namespace, where D-Bus accepts the user ID. Returns `None` without cgroup v2 or
/// the user's systemd.
pub fn prepare() -> Result<Option<ScopeRequest>> {
    let has_manager = |dir: PathBuf| dir.join("systemd").exists() && dir.join("bus").exists();
    if !std::env::var_os("XDG_RUNTIME_DIR").map(PathBuf::from).is_some_and(has_manager)
        || !Path::new(CGROUPS).join("cgroup.controllers").exists()
        || find_program("busctl").is_none()
    {
        return Ok(None);
    }
    let unit = format!("trireme-{:016x}.scope", rand::random::<u64>());
    let call = PendingCommand::prepare(&format!(
        "busctl --user --timeout={TIMEOUT_SECONDS} call org.freedesktop.systemd1 /org/freedesktop/systemd1 \
         org.freedesktop.systemd1.Manager StartTransientUnit 'ssa(sv)a(sa(sv))' {unit} fail \
         3 PIDs au 1 {} Delegate b true CollectMode s inactive-or-failed 0",
        std::process::id()
    ))?;
    Ok(Some(ScopeRequest { unit, call }))
}

/// Moves this process into the cluster's scope, if it has one. Only new namespaces get one.
pub fn enter(request: Option<ScopeRequest>, is_new: bool) -> Result<()> {
    let root = Path::new(CGROUPS);
    if is_new {
        let Some(request) = request else { return Ok(()) };
        let scope = start(request)?;
        fs::create_dir(scope.join(LEAF))
            .with_context(|| format!("create a cgroup in {}", scope.display()))?;
        move_to_leaf(&scope)?;
        return rustix::mount::mount_bind(&scope, root).with_context(|| format!("mount {}", scope.display()));
    }
    if !root.join(LEAF).exists() || move_to_leaf(root).is_ok() {
        return Ok(());
    }
    // A move needs access to the common ancestor, which belongs to root for a login session, and to the user for a scope.
    start(request.context("XDG_RUNTIME_DIR does not lead to the user's systemd")?)?;
    move_to_leaf(root)
}

fn move_to_leaf(scope: &Path) -> Result<()> {
    let path = scope.join(LEAF).join("cgroup.procs");
    fs::write(&path, "0").with_context(|| format!("write {}", path.display()))
}

/// Returns the directory of the new scope when systemd has moved this process there.
fn start(ScopeRequest { unit, call }: ScopeRequest) -> Result<PathBuf> {
    call.run()?;
    let begun = Instant::now();
    loop {
        let groups = base::system_file::read("/proc/self/cgroup")?;
        if let Some(path) = groups.lines().find_map(|line| line.strip_prefix("0::/"))
            && path.ends_with(&unit)
        {
            return Ok(Path::new(CGROUPS).join(path));
        }
        ensure!(begun.elapsed().as_secs() < TIMEOUT_SECONDS, "{unit} did not start: see `journalctl --user`");
        std::thread::sleep(Duration::from_millis(2));
    }
}
