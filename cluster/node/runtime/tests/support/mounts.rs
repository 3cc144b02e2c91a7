//! Machines with other mounts than this one.

use rustix::mount::{MountFlags, MountPropagationFlags, UnmountFlags};

pub const CGROUPS: &str = "/sys/fs/cgroup";

/// Runs `test` on threads with their own mount namespace, after `prepare` has changed it.
pub fn with_own_mounts<F: Future<Output = ()>>(prepare: fn(), test: impl FnOnce() -> F + Send + 'static) {
    let work = move || {
        // SAFETY: no memory is passed; only this thread and its future child threads change their namespace.
        assert_eq!(unsafe { libc::unshare(libc::CLONE_NEWNS) }, 0, "{}", std::io::Error::last_os_error());
        let private = MountPropagationFlags::PRIVATE | MountPropagationFlags::REC;
        rustix::mount::mount_change("/", private).expect("private mounts");
        prepare();
        let threads = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
        threads.expect("threads").block_on(test());
    };
    if let Err(panic) = std::thread::spawn(work).join() {
        std::panic::resume_unwind(panic);
    }
}

/// Unmounts all cgroup hierarchies.
pub fn hide_cgroups() {
    while rustix::mount::unmount(CGROUPS, UnmountFlags::DETACH).is_ok() {}
}

/// Runs `test` with only cgroup v2 mounted.
pub fn with_only_cgroup_v2<F: Future<Output = ()>>(test: impl FnOnce() -> F + Send + 'static) {
    let prepare = || {
        hide_cgroups();
        rustix::mount::mount("cgroup2", CGROUPS, "cgroup2", MountFlags::empty(), None).expect("mount");
    };
    with_own_mounts(prepare, test);
}
