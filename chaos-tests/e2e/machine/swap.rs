//! A machine with swap: neither pods nor Secrets use it.

use serde_json::json;

use super::limits::allocate;
use super::node::Node;
use super::pods::{IDLE, Pod, pod};

pub fn run(node: &Node) {
    // A file of `fallocate` would be read as zeros, whatever is swapped to it.
    node.machine.sh("head -c 64M /dev/zero >/swap; chmod 600 /swap; mkswap /swap; swapon /swap");
    node.restart_with("{}");
    let capacity = node.k_until("get nodes -o jsonpath={..nodeInfo.swap.capacity}", "67");
    assert_eq!(capacity, ((64 << 20) - 4096).to_string());
    let greedy = pod("greedy", &allocate(64)).with("resources", json!({"limits": {"memory": "32Mi"}}));
    assert_eq!(node.complete(greedy).1, "OOMKilled");

    node.create(&[json!({
        "apiVersion": "v1", "kind": "Secret", "metadata": {"name": "key"}, "stringData": {"key": "text-of-the-secret"},
    })]);
    // printf puts the texts together, so that they are in no pod spec and no script.
    node.start(&[pod("holder", &format!("printf text-of-the-%s pod >/memory/file; {IDLE}"))
        .with_volume("secret", json!({"secret": {"secretName": "key"}}))
        .with_volume("memory", json!({"emptyDir": {"medium": "Memory"}}))]);
    node.exec_until("holder", "test -s /memory/file");
    // The kernel swaps all that it can, and then fails to reclaim more. A running server would keep reading its pages back.
    let swapped = node.machine.sh(
        "printf text-of-the-%s machine >/dev/shm/file
         sysctl -q vm.swappiness=200
         systemctl freeze trireme-server
         echo 2G 2>/dev/null >/sys/fs/cgroup/memory.reclaim || true
         dd if=/swap iflag=direct bs=4M status=none | tr -s '\\0' '\\n' | grep -aoE 'text-of-the-(machine|pod|secret)' | sort -u
         systemctl thaw trireme-server",
    );
    assert_eq!(swapped, "text-of-the-machine");
    assert_eq!(
        node.exec_until("holder", "cat /secret/key /memory/file"),
        "text-of-the-secrettext-of-the-pod"
    );
}
