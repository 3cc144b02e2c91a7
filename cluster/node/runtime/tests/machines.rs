//! Machines with unusual file systems, and agents with unusual parents.

use runtime::requirements;
use rustix::mount::{MountFlags, UnmountFlags};
use rustix::thread::{CpuSet, sched_getcpu, sched_setaffinity};

use crate::support::Fixture;
use crate::support::mounts::{hide_cgroups, with_own_mounts};

#[test]
fn missing_controllers_are_found() {
    with_own_mounts(hide_cgroups, || async {
        assert_eq!(requirements::missing_controllers().expect("controllers"), ["cpu", "memory", "pids"]);
    });
}

#[test]
fn an_overlay_is_tried_and_leaves_nothing() {
    with_own_mounts(
        || (),
        || async {
            let dir = tempfile::Builder::new().prefix("a,b:c").tempdir().expect("directory");
            let works = || {
                let tried = requirements::try_overlay(&dir.path().join("not/created"));
                assert_eq!(std::fs::read_dir(dir.path()).expect("list").count(), 0);
                tried
            };
            works().expect("overlay");
            // Like ZFS before 2.2, ramfs has no RENAME_WHITEOUT.
            rustix::mount::mount("ramfs", dir.path(), "ramfs", MountFlags::empty(), None).expect("mount");
            let on_ramfs = works();
            rustix::mount::unmount(dir.path(), UnmountFlags::DETACH).expect("unmount");
            assert!(on_ramfs.is_err());
        },
    );
}

#[test]
fn the_affinity_of_the_agent_limits_neither_the_node_nor_its_containers() {
    let pin = || {
        let mut one = CpuSet::new();
        one.set(sched_getcpu());
        sched_setaffinity(None, &one).expect("affinity");
    };
    let usable = std::thread::available_parallelism().expect("CPUs").get() as u64;
    with_own_mounts(pin, move || async move {
        let f = Fixture::with_busybox("affinity").await;
        assert!(f.runtime().capacity().cpus >= usable);
        f.sandbox("p").await;
        let (allowed, _) = f.run("p", f.spec("c", "grep Cpus_allowed_list /proc/self/status")).await;
        assert!(usable == 1 || allowed.contains(['-', ',']), "{allowed}");
    });
}
