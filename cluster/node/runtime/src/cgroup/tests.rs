//! Tests of cgroup v2 without v1: the files of all controllers in a table, and a real hierarchy with the
//! controllers that v1 does not use on this machine.

use std::os::unix::process::ExitStatusExt;
use std::process::{Child, Command};

use super::*;
use crate::spec::Resources;

/// Creates a directory with these files, as the kernel does for a new cgroup.
fn files(names: &[&str]) -> tempfile::TempDir {
    let dir = tempfile::tempdir().expect("tempdir");
    for name in names {
        std::fs::write(dir.path().join(name), "").expect("write");
    }
    dir
}

/// Returns the written values as `FILE=VALUE`.
fn written(dir: &Path) -> Vec<String> {
    let read = |entry: std::fs::DirEntry| {
        let value = std::fs::read_to_string(entry.path()).expect("read");
        (!value.is_empty()).then(|| format!("{}={value}", entry.file_name().to_string_lossy()))
    };
    let mut all: Vec<String> = std::fs::read_dir(dir).expect("dir").flatten().filter_map(read).collect();
    all.sort();
    all
}

/// All limits; none; limits below the kernel's minimum.
fn example_limits() -> [Resources; 3] {
    let full = Resources {
        cpu_shares: Some(1024),
        cpu_quota: Some(50_000),
        cpu_period: None,
        memory_limit: Some(1 << 20),
        pids: Some(7),
        huge_pages: [("2MB".to_owned(), 4 << 20)].into(),
        single_process_oom_kill: false,
    };
    let free = Resources { cpu_quota: Some(-1), ..Resources::default() };
    let tiny = Resources {
        cpu_shares: Some(0),
        cpu_quota: Some(1),
        cpu_period: Some(20_000),
        ..Resources::default()
    };
    [full, free, tiny]
}

/// Returns the values written when only the files `present` exist.
fn applied(hierarchy: &Hierarchy, present: &[&str], resources: &Resources) -> Vec<String> {
    let dir = files(present);
    limits::apply(hierarchy, dir.path(), Level::Pods, resources).expect("apply");
    written(dir.path())
}

#[test]
fn limits_are_written_to_cgroup_v2_files() {
    let unified = Hierarchy { mount: PathBuf::new(), controllers: Vec::new() };
    let v2 = [
        "cpu.weight",
        "cpu.max",
        "memory.max",
        "memory.swap.max",
        "memory.oom.group",
        "pids.max",
        "hugetlb.2MB.max",
    ];
    let [full, free, tiny] = example_limits();
    let all = [
        "cpu.max=50000 100000",
        "cpu.weight=39",
        "hugetlb.2MB.max=4194304",
        "memory.max=1048576",
        "memory.swap.max=0",
        "pids.max=7",
    ];
    assert_eq!(applied(&unified, &v2, &full), all);
    assert_eq!(applied(&unified, &v2, &free), ["cpu.max=max 100000", "memory.swap.max=0"]);
    assert_eq!(applied(&unified, &v2, &tiny), ["cpu.max=1000 20000", "cpu.weight=1", "memory.swap.max=0"]);
    // In a hybrid layout and without delegation, absent files are skipped.
    assert_eq!(applied(&unified, &["hugetlb.2MB.max"], &full), ["hugetlb.2MB.max=4194304"]);
    assert!(applied(&unified, &[], &tiny).is_empty());
    let absent = limits::apply(&unified, files(&[]).path(), Level::Pods, &full)
        .expect_err("huge page limits are not skipped");
    assert!(absent.to_string().contains("hugetlb.2MB.max"), "{absent}");
    let dir = files(&v2);
    let one_cpu = Resources { cpu_shares: Some(1024), ..Resources::default() };
    limits::apply(&unified, dir.path(), Level::Container, &one_cpu).expect("apply");
    assert_eq!(written(dir.path()), ["cpu.weight=100", "memory.oom.group=1", "memory.swap.max=0"]);
}

#[test]
fn a_node_can_disable_cpu_quotas_and_group_kills() {
    let unified = Hierarchy { mount: PathBuf::new(), controllers: Vec::new() };
    let dir = files(&["cpu.max", "memory.oom.group"]);
    let node = crate::spec::Enforcement { no_cpu_quota: true, single_process_oom_kill: true };
    let limited = Resources { cpu_quota: Some(50_000), ..Resources::default() };
    limits::apply(&unified, dir.path(), Level::Container, &node.apply(&limited)).expect("apply");
    assert_eq!(written(dir.path()), ["cpu.max=max 100000", "memory.oom.group=0"]);
}

#[test]
fn repairs_write_only_after_a_change_and_kill_no_process() {
    let dir = files(&["cpu.weight", "memory.max", "memory.current"]);
    let hierarchies = vec![Hierarchy { mount: dir.path().to_owned(), controllers: Vec::new() }];
    let layout = Layout { mode: Mode::V2, hierarchies };
    let limits = Resources { cpu_shares: Some(2), memory_limit: Some((1 << 20) + 1), ..Resources::default() };
    let repair = || Group::new(&layout, "").repair(&limits).expect("repair");
    std::fs::write(dir.path().join("memory.current"), "2000000").expect("write");
    assert_eq!([repair(), repair()], [true, false]);
    assert_eq!(written(dir.path()), ["cpu.weight=1", "memory.current=2000000"]);
    std::fs::write(dir.path().join("memory.current"), "5").expect("write");
    assert_eq!([repair(), repair()], [true, false]);
    assert_eq!(written(dir.path()), ["cpu.weight=1", "memory.current=5", "memory.max=1048576"]);
    assert!(!Group::new(&layout, "removed").repair(&limits).expect("repair"));
}

#[test]
fn limits_are_written_to_cgroup_v1_files() {
    let controllers = ["cpu", "memory", "pids", "hugetlb"].map(str::to_owned).to_vec();
    let old = Hierarchy { mount: PathBuf::new(), controllers };
    let v1 = [
        "cpu.shares",
        "cpu.cfs_period_us",
        "cpu.cfs_quota_us",
        "memory.limit_in_bytes",
        "memory.memsw.limit_in_bytes",
        "pids.max",
        "hugetlb.2MB.limit_in_bytes",
    ];
    let [full, free, tiny] = example_limits();
    let all = [
        "cpu.cfs_period_us=100000",
        "cpu.cfs_quota_us=50000",
        "cpu.shares=1024",
        "hugetlb.2MB.limit_in_bytes=4194304",
        "memory.limit_in_bytes=1048576",
        "memory.memsw.limit_in_bytes=1048576",
        "pids.max=7",
    ];
    assert_eq!(applied(&old, &v1, &full), all);
    assert_eq!(applied(&old, &v1, &free), ["cpu.cfs_period_us=100000", "cpu.cfs_quota_us=-1"]);
    let least = ["cpu.cfs_period_us=20000", "cpu.cfs_quota_us=1000", "cpu.shares=2"];
    assert_eq!(applied(&old, &v1, &tiny), least);
}

/// A part of the real unified hierarchy that acts as a whole one, as in a container that is used as a
/// machine.
struct Delegated {
    layout: Layout,
    guest: Child,
}

impl Delegated {
    /// Creates it with a process in its root, which prevents the delegation of controllers.
    fn new(name: &str) -> Delegated {
        let real = Layout::detect().expect("mounts");
        let unified = real.hierarchies.iter().find(|h| h.is_v2()).expect("this machine has cgroup v2");
        let name = format!("trireme-test-{}-{name}", std::process::id());
        layout::delegate_to(unified, Path::new(&name)).expect("delegate");
        let mount = unified.mount.join(name);
        std::fs::create_dir(&mount).expect("mkdir");
        let guest = sleeper();
        write_control(&mount.join("cgroup.procs"), &guest.id().to_string()).expect("move");
        let hierarchies = vec![Hierarchy { mount, controllers: Vec::new() }];
        Delegated { layout: Layout { mode: Mode::V2, hierarchies }, guest }
    }

    fn text(&self, path: &str) -> String {
        std::fs::read_to_string(self.layout.hierarchies[0].mount.join(path)).expect(path)
    }
}

impl Drop for Delegated {
    fn drop(&mut self) {
        Group::new(&self.layout, "").destroy(KILL_TIMEOUT).expect("nothing is left");
        assert_eq!(self.guest.wait().expect("reaped").signal(), Some(libc::SIGKILL));
    }
}

fn sleeper() -> Child {
    Command::new("sleep").arg("1000").spawn().expect("sleep")
}

#[test]
fn cgroups_work_with_only_cgroup_v2() {
    let d = Delegated::new("v2");
    let group = Group::new(&d.layout, "pods/burstable/p");
    group.create().expect("create");
    assert_eq!(
        d.text("host/cgroup.procs").trim(),
        d.guest.id().to_string(),
        "the process that prevented the delegation has moved"
    );
    let delegated = d.text("cgroup.subtree_control");
    assert_eq!(d.text("pods/burstable/cgroup.subtree_control"), delegated);
    assert_eq!(d.text("pods/burstable/p/cgroup.controllers"), delegated);
    if delegated.contains("hugetlb") {
        let huge_pages = [("2MB".to_owned(), 4 << 20)].into();
        group
            .limit(&Resources { huge_pages, memory_limit: Some(1 << 30), ..Resources::default() })
            .expect("limit");
        assert_eq!(d.text("pods/burstable/p/hugetlb.2MB.max").trim(), "4194304");
    }
    let cgroup_dir = group.open_v2_dir().expect("open").expect("cgroup v2");
    // SAFETY: the child calls only `pause`.
    let thread = unsafe { crate::sys::SingleThread::assume() };
    let (forked, placed) = crate::sys::fork_into(thread, 0, Some(&cgroup_dir)).expect("fork");
    let crate::sys::Fork::Parent(pid) = forked else {
        loop {
            // SAFETY: waits to be killed, and touches nothing that belongs to its parent.
            unsafe { libc::pause() };
        }
    };
    if !placed {
        write_control(&d.layout.hierarchies[0].mount.join("pods/burstable/p/cgroup.procs"), &pid.to_string())
            .expect("move");
    }
    assert_eq!((group.processes(), group.counters(crate::status::Detail::Usage).is_ok()), (vec![pid], true));
    group.destroy(KILL_TIMEOUT).expect("destroy");
    let mut status = 0;
    // SAFETY: the status lives through the call.
    assert_eq!(unsafe { libc::waitpid(pid, &mut status, 0) }, pid);
    assert_eq!(
        (libc::WTERMSIG(status), group.counters(crate::status::Detail::Usage).is_err()),
        (libc::SIGKILL, true)
    );
}

/// The template process of shims enters its cgroup by itself, possibly during a purge.
#[test]
fn processes_that_enter_during_the_removal_are_killed() {
    let d = Delegated::new("late");
    let group = Group::new(&d.layout, "pods");
    let dir = d.layout.hierarchies[0].mount.join("pods");
    let held = dir.join("held");
    let first = dir.join("held/first");
    std::fs::create_dir_all(&first).expect("mkdir");
    // A mount point cannot be removed: this holds the removal up after its first directory.
    rustix::mount::mount_bind(&held, &held).expect("mount");
    let mut late = sleeper();
    std::thread::scope(|scope| {
        let destroyed = scope.spawn(|| group.destroy(Duration::from_secs(60)));
        test_support::wait::until("the removal begins", || !first.exists() || destroyed.is_finished());
        let moved = write_control(&dir.join("cgroup.procs"), &late.id().to_string());
        rustix::mount::unmount(&held, rustix::mount::UnmountFlags::DETACH).expect("unmount");
        moved.expect("move");
        destroyed.join().expect("no panic").expect("destroy");
    });
    assert_eq!((late.wait().expect("reaped").signal(), dir.exists()), (Some(libc::SIGKILL), false));
}
