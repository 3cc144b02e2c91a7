//! Installs the package as `docs/start/install.md` says, starts two pods, and saves the machine for the other tests.

use std::path::{Path, PathBuf};

use serde_json::json;

use super::files;
use super::node::{self, Node};
use super::pods::{IDLE, pod, service};
use super::qemu::Machine;

pub const NODE_PORT: u16 = 30_080;

pub fn run() {
    let machine = Machine::create();
    let facts =
        machine.sh("uname -m; stat -f -c %T /sys/fs/cgroup; cat /sys/module/apparmor/parameters/enabled");
    assert_eq!(facts, format!("{}\ncgroup2fs\nY", files::processor()));
    machine.copy(&files::package(), "trireme_test.deb");
    let report = machine.sh("apt-get install -y ./trireme_*.deb >/dev/null
         echo 'withAgent: true' >/etc/trireme/server.yaml
         trireme check && systemctl enable --now trireme-server
         test -s /var/lib/trireme/server/admin.kubeconfig");
    assert!(report.contains("confines unprivileged containers"), "{report}");

    let node = Node::connect(machine);
    node.k_until(&format!("get node {}", node::NAME), " Ready ");
    assert_eq!(node.k("get nodes -o jsonpath={..nodeInfo.architecture}"), files::architecture());
    node.machine.copy(&test_support::root().join("chaos-tests/e2e/machine/busybox.sh"), "busybox.sh");
    node.machine.sh("sh busybox.sh 1");
    node.k_until("get serviceaccounts", "default");
    node.start(&[
        pod("client", IDLE),
        pod("web", &format!("echo web >/tmp/index.html; httpd -h /tmp; {IDLE}")),
        service("web", json!({"port": 80, "nodePort": NODE_PORT})),
    ]);
    node.wait_until_served();
    // The only server keeps its leases, however slow it is.
    let log = node.machine.sh("journalctl --unit=trireme-server --output=cat");
    assert!(!log.contains("leadership lost"), "{log}");

    let file = saved_machine();
    let dir = file.parent().expect("a directory");
    test_support::run(std::process::Command::new("rm").arg("-rf").arg(dir));
    std::fs::create_dir_all(dir).expect("a directory");
    node.machine.save(&file);
}

/// Returns a copy of the installed machine. Installs one first if none has today's package.
pub fn resume() -> Node {
    let file = saved_machine();
    if !file.exists() {
        run();
    }
    Node::connect(Machine::resume(&file))
}

fn saved_machine() -> PathBuf {
    let package = std::fs::read(files::package()).expect("a readable package");
    let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("machine-{}", files::architecture()));
    dir.join(files::digest((package, files::image())))
}
