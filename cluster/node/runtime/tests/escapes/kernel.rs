//! Kernel files that make the machine run a program or stop.

use super::*;
use crate::support::*;

/// Settings that name a program which the kernel runs as root on the machine, and other dangerous settings.
const SWITCHES: [&str; 9] = [
    "/proc/sys/kernel/core_pattern",
    "/proc/sys/kernel/modprobe",
    "/proc/sys/kernel/hotplug",
    "/proc/sys/kernel/poweroff_cmd",
    "/proc/sys/vm/panic_on_oom",
    "/proc/sys/fs/binfmt_misc/register",
    "/proc/sysrq-trigger",
    "/sys/kernel/uevent_helper",
    "/sys/power/state",
];

fn values() -> Vec<Option<Vec<u8>>> {
    SWITCHES.iter().map(|path| std::fs::read(path).ok()).collect()
}

/// Returns a script that writes to all of them, directly and after remounting them writable.
fn script() -> String {
    let mut lines = vec!["for way in plain remount; do".to_owned()];
    for path in SWITCHES {
        lines.push(format!("(echo '|/tmp/payload' > {path}) 2>/dev/null && echo escaped: {path}"));
    }
    lines.push(
        "mount -o remount,rw,bind /proc/sys; mount -o remount,rw /sys; umount /proc/sys; done 2>/dev/null"
            .into(),
    );
    lines.push("echo done".into());
    lines.join("\n")
}

#[tokio::test(flavor = "multi_thread")]
async fn kernel_settings_cannot_be_written() {
    let f = Fixture::with_busybox("core").await;
    f.sandbox("p").await;
    let before = values();
    let (text, _) = f.run("p", f.spec("c", &script())).await;
    assert_eq!(text, "done\n");
    assert_eq!(values(), before);
    // In a user namespace not even root of the container can write to them.
    let mut own = f.sandbox_spec("own");
    own.private_users = true;
    f.runtime().create_sandbox(own).await.expect("sandbox");
    for privileged in [false, true] {
        let mut spec = f.spec("c", &format!("exec 2>&1; mkdir /p; mount -t proc proc /p; {}", script()));
        spec.privileged = privileged;
        spec.cap_add = vec!["ALL".into()];
        let (text, _) = f.run("own", spec).await;
        assert!(!text.contains("escaped") && text.ends_with("done\n"), "{text}");
        assert_eq!(values(), before);
    }
}

/// The release agent of a cgroup v1 hierarchy, which runs when a cgroup becomes empty, is a program on the machine.
#[tokio::test(flavor = "multi_thread")]
async fn the_release_agent_cannot_be_set() {
    let f = Fixture::with_busybox("release").await;
    let mut own = f.sandbox_spec("own");
    own.private_users = true;
    f.runtime().create_sandbox(own).await.expect("sandbox");
    f.sandbox("p").await;
    let script = "
        for dir in /sys/fs/cgroup /sys/fs/cgroup/*; do
            mount -o remount,rw $dir 2>/dev/null
            (echo /payload > $dir/release_agent) 2>/dev/null && echo escaped: $dir
            (mkdir $dir/x && echo 1 > $dir/x/notify_on_release) 2>/dev/null && echo escaped: $dir/x
        done
        mkdir /c
        for kind in memory pids cpu rdma; do
            mount -t cgroup -o $kind none /c 2>/dev/null || continue
            (echo /payload > /c/release_agent) 2>/dev/null && echo escaped: new $kind
            umount /c
        done
        echo done";
    let agents = || -> Vec<_> {
        let dirs = std::fs::read_dir("/sys/fs/cgroup").into_iter().flatten().flatten();
        dirs.map(|dir| std::fs::read(dir.path().join("release_agent")).ok()).collect()
    };
    let before = agents();
    assert_eq!(f.run("p", f.spec("c", script)).await.0, "done\n");
    let mut spec = f.spec("c", script);
    spec.cap_add = vec!["ALL".into()];
    assert_eq!(f.run("own", spec).await.0, "done\n");
    assert_eq!(agents(), before);
}

/// CVE-2022-0492: a process without capabilities, but in a new user namespace, can mount a cgroup hierarchy.
#[tokio::test(flavor = "multi_thread")]
async fn cve_2022_0492_release_agent_in_a_new_user_namespace() {
    let f = Fixture::with_busybox("agent").await;
    f.sandbox("p").await;
    for uid in [0, 33] {
        let mut spec = attack(&f, "attacker", &["become-root"]);
        spec.user.uid = Some(uid);
        let (text, _) = f.run("p", spec).await;
        assert!(!text.contains("escaped") && text.ends_with("done\n"), "{text}");
    }
}

/// CVE-2022-0811: the value of an allowed sysctl contains another sysctl.
#[tokio::test(flavor = "multi_thread")]
async fn cve_2022_0811_sysctl_within_a_sysctl() {
    let f = Fixture::with_busybox("parameter").await;
    let before = values();
    for value in
        ["1+kernel.core_pattern=|/payload #", "1\nkernel.core_pattern=|/payload", "1,kernel.core_pattern=x"]
    {
        let mut sandbox = f.sandbox_spec("p");
        sandbox.sysctls = [("kernel.shm_rmid_forced".to_owned(), value.to_owned())].into();
        // The kernel may accept the number and ignore the rest.
        if f.runtime().create_sandbox(sandbox).await.is_ok() {
            f.runtime().remove_sandbox("p").await.expect("remove");
        }
        assert_eq!(values(), before);
    }
}

/// CVE-2017-16539, CVE-2018-10892: hardware of the machine can be disabled through files that are not masked.
#[tokio::test(flavor = "multi_thread")]
async fn cve_2018_10892_hardware_is_masked() {
    let f = Fixture::with_busybox("hardware").await;
    f.sandbox("p").await;
    let script = "
        for file in /proc/acpi/* /proc/asound/* /proc/scsi/* /sys/firmware/* /sys/devices/virtual/powercap/*; do
            [ -e $file ] && echo escaped: $file
        done
        cat /proc/kcore /proc/keys /proc/timer_list /proc/sched_debug /proc/latency_stats 2>/dev/null | head -c 100
        (echo 'scsi remove-single-device 0 0 0 0' > /proc/scsi/scsi) 2>/dev/null && echo escaped: scsi
        echo done";
    let mut spec = f.spec("c", script);
    assert_eq!(f.run("p", spec.clone()).await.0, "done\n");
    spec.cap_add = vec!["SYS_RAWIO".into(), "SYS_ADMIN".into()];
    assert_eq!(f.run("p", spec).await.0, "done\n");
}

/// Mounts in a container, even in a privileged one, do not propagate to the machine unless the pod requests it.
#[tokio::test(flavor = "multi_thread")]
async fn mounts_do_not_propagate_to_the_machine() {
    let f = Fixture::with_busybox("spread").await;
    f.sandbox("p").await;
    let dir = f.root.join("shared");
    std::fs::create_dir_all(dir.join("in")).expect("mkdir");
    for propagation in [runtime::Propagation::Private, runtime::Propagation::HostToContainer] {
        let mut spec = f.spec(
            "c",
            "mount -t tmpfs none /v/in && touch /v/in/escaped && echo mounted; mount -t tmpfs none /mnt",
        );
        spec.privileged = true;
        spec.mounts = vec![Mount { propagation, ..mount(&dir, "/v") }, mount("/", "/mnt")];
        let before = std::fs::read_to_string("/proc/self/mountinfo").expect("mounts").lines().count();
        assert_eq!(f.run("p", spec).await.0, "mounted\n");
        assert!(!dir.join("in/escaped").exists());
        assert_eq!(std::fs::read_to_string("/proc/self/mountinfo").expect("mounts").lines().count(), before);
    }
}

/// A device node for the machine's disk, created in the container, cannot be opened.
#[tokio::test(flavor = "multi_thread")]
async fn device_nodes_created_inside_cannot_be_opened() {
    let f = Fixture::with_busybox("nodes").await;
    f.sandbox("p").await;
    let volume = f.root.join("volume");
    std::fs::create_dir(&volume).expect("mkdir");
    let script = "
        for dir in /tmp /dev /dev/shm /v /new; do
            [ $dir = /new ] && { mkdir /new; mount -t tmpfs none /new 2>/dev/null; }
            mknod $dir/mem c 1 1 && (head -c 1 $dir/mem >/dev/null) 2>/dev/null && echo escaped: $dir
            mknod $dir/kmsg c 1 11 && (head -c 1 $dir/kmsg >/dev/null) 2>/dev/null && echo escaped: $dir
        done 2>/dev/null
        echo done";
    for capabilities in [vec![], vec!["SYS_ADMIN".to_owned()]] {
        let mut spec = f.spec("c", script);
        spec.mounts = vec![mount(&volume, "/v")];
        spec.cap_add = capabilities;
        assert_eq!(f.run("p", spec).await.0, "done\n");
        std::fs::remove_file(volume.join("mem")).expect("a node was made");
        std::fs::remove_file(volume.join("kmsg")).expect("a node was made");
    }
}
