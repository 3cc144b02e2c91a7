//! The example application, and the systemd services: their restart and their removal.

use serde_json::json;

use super::install::NODE_PORT;
use super::node::Node;
use super::pods::{IDLE, Pod, pod};
use super::qemu::ADDRESS;

/// The example of the package runs from the built-in image.
pub fn example(node: &Node) {
    node.create_from(&node.machine.sh("cat /usr/share/doc/trireme/examples/hello.yaml"));
    node.k_until("-n hello get deployment hello", "3/3");
    let greeting = node.exec_until("client", "timeout 10 wget -qO- http://hello.hello/config/greeting");
    assert_eq!(greeting, "Rowed by three.");
    assert_eq!(node.k("-n hello exec deployment/hello -- cat /etc/hello/greeting"), greeting);
    node.k_until("-n hello top pods", "hello-");
}

/// Containers keep running, with their limits, while systemd and the services restart.
pub fn restart(node: &Node) {
    node.start(&[
        pod("limited", IDLE).with("resources", json!({"limits": {"cpu": "500m", "memory": "32Mi"}}))
    ]);
    let containers = node.containers();
    node.machine.sh("systemctl daemon-reload; systemctl daemon-reexec; systemctl stop trireme-server");
    let page = node.machine.sh(&format!("busybox wget -qO- http://{ADDRESS}:{NODE_PORT}/"));
    assert_eq!(page, "web", "the Service works without its server");
    node.restart_with("{}");
    assert_eq!(node.containers(), containers);
    assert_eq!(node.exec("limited", "cd /sys/fs/cgroup; cat cpu.max memory.max"), "50000 100000\n33554432");
}

/// No process, mount, cgroup, link, table or file is left.
pub fn removal(node: &Node) {
    let traces = "{ ps -eo comm=; cat /proc/mounts; ip link; nft list tables
                    ls -d /sys/fs/cgroup/* /var/lib/* /etc/* /usr/bin/*; } | grep -E 'trireme|httpd|kubelet' || true";
    assert!(node.machine.sh(traces).contains("httpd"));
    node.machine.sh("trireme reset --yes --purge && apt-get -y purge trireme");
    assert_eq!(node.machine.sh(traces), "");
}
